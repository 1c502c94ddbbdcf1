package command

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

func TestStatusExitsWithOneWhileThereIsAProblem(t *testing.T) {
	c := testcluster.Start(t, testcluster.Config{})
	for k, v := range c.Env() {
		t.Setenv(k, v)
	}

	t.Setenv("CLUSTERD_NAMESPACE", "")

	wantProblem := func(want string, args ...string) {
		t.Helper()

		eventuallyReturns(t, fmt.Sprintf("exit code 1 and %q", want), args, func(r result) bool {
			return r.code == 1 && strings.Contains(r.out, want) && r.err == ""
		})
	}

	eventuallyBegins(t, "No problems.\n", "status")
	prints(t, `"problems": []`, "status", "-o", "json")
	unanswered(t, "want one of text, json", "status", "-o", "wide")
	prints(t, "No earlier problems", "status", "--since", "24h")
	refused(t, "shopp", "status", "-n", "shopp")

	for _, namespace := range []string{"shop", "blog"} {
		ns := &api.Namespace{Meta: api.Meta{Name: namespace}}
		if _, err := client.Of(c.Client(), api.Namespaces).Create(t.Context(), ns); err != nil {
			t.Fatal(err)
		}

		app := &api.App{Meta: api.Meta{Namespace: namespace, Name: "web"}}
		app.Spec.Image = "nginx:1.27"
		app.Spec.Secrets = map[string]string{"URL": "missing/url"}

		if _, err := client.Of(c.Client(), api.Apps).Create(t.Context(), app); err != nil {
			t.Fatal(err)
		}

		wantProblem("app/"+namespace+"/web is unavailable: 0 of 1 pods work (missing secret)", "status")
	}

	wantProblem("More: clusterd why app/web -n shop", "status", "-n", "shop")
	wantProblem("More: clusterd why app/web -n shop", "why")
	eventuallyBegins(t, "No problems.\n", "status", "-n", "default")

	t.Setenv("CLUSTERD_TOKEN", strings.TrimSpace(ok(t, "token", "create", "--role", "shop/deployer")))
	wantProblem("nodes, servers, notifications, nodepools; "+
		"apps, jobs, routes, volumes, images, pods, services outside of shop.", "status")
	refused(t, "has rights only in namespace shop", "status", "-n", "blog")

	var st struct{ Problems []api.Finding }

	r := clusterd("", "status", "-o", "json")
	if err := json.Unmarshal([]byte(r.out), &st); err != nil || len(st.Problems) != 1 || r.code != 1 {
		t.Errorf("status of a team: got exit code %d and %s (%v), want 1 and the problem in shop", r.code, r.out, err)
	}

	if err := client.Of(c.Client(), api.Apps).Delete(t.Context(), "shop", "web", ""); err != nil {
		t.Fatal(err)
	}

	eventuallyBegins(t, "No problems.\nNot checked", "status")
}
