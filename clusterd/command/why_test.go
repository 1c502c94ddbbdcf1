package command

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

// testWhyHasErrorAndChange checks that why quotes a logged error with a command that works, and the last change.
func testWhyHasErrorAndChange(t *testing.T, c *testcluster.Cluster) {
	apps := client.Of(c.Client(), api.Apps)

	app := &api.App{Meta: api.Meta{Name: "worker", Namespace: api.DefaultNamespace}}
	app.Spec.Image = "toolbox"
	app.Spec.Args = []string{"warn=Error: no such queue", "print=idle", "forever"}
	app.Spec.Update = quickUpdate

	created, err := apps.Create(t.Context(), app)
	if err != nil {
		t.Fatal(err)
	}

	app.Meta.Labels = map[string]string{"team": "shop"}
	if _, err := apps.Replace(t.Context(), app, created.Meta.Generation); err != nil {
		t.Fatal(err)
	}

	eventuallyPrints(t, []string{"\n  Error: no such queue\n", "Last change, ", "labels.team: "}, "why", "app/worker")

	_, command, _ := strings.Cut(ok(t, "why", "app/worker"), "The lines around it: clusterd ")
	command, _, _ = strings.Cut(command, "\n")
	prints(t, "Error: no such queue", strings.Fields(command)...)

	if r := clusterd("", "logs", "app/worker", "--until", "1h"); r.out != "" || r.err != "No log lines.\n" {
		t.Errorf("got %+v, want a note that there are no lines", r)
	}

	ok(t, "delete", "app", "worker")
}
