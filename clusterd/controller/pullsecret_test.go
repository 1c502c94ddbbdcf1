package controller

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// errExpired is what Amazon ECR answers once a password is 12 hours old (its API reference, GetAuthorizationToken).
var errExpired = api.Errorf(api.Denied, "403 Forbidden: your authorization token has expired")

// setPullPassword writes the default pull secret of the namespace, which is for the registry images.test.
func (tc *testCluster) setPullPassword(password string) {
	tc.t.Helper()

	_, err := client.Of(tc.client, api.Secrets).Put(tc.ctx, &api.Secret{
		Meta: api.Meta{Namespace: tc.ns, Name: "registry"},
		Spec: api.SecretSpec{
			Data: map[string]string{"registry": "images.test", "username": "AWS", "password": password},
		},
	})
	if err != nil {
		tc.t.Fatal(err)
	}

	tc.setNamespace(api.NamespaceSpec{Defaults: &api.Defaults{PullSecret: "registry"}})
}

func TestRefusedPullSecretIsReportedUntilItIsRenewed(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.registry.push("images.test/good:1", goodDigest)
		tc.setPullPassword("first")
		tc.completeApp("web", `{"image":"images.test/good:1"}`)
		tc.completeApp("public", `{"image":"good:1"}`)

		const interval = 11 * time.Minute

		for _, step := range []struct {
			name      string
			change    func()
			wait      time.Duration
			isRefused bool
		}{
			{"accepted", func() {}, interval, false},
			{"outage", func() { tc.registry.errors.Store("first", errors.New("429")) }, interval, false},
			{"within Retry-After", func() { tc.registry.errors.Store("first", errExpired) }, 4 * interval, false},
			{"expired", func() {}, 2 * interval, true},
			{"renewed", func() { tc.setPullPassword("second") }, time.Second, false},
			{"expired again", func() { tc.registry.errors.Store("second", errExpired) }, interval, true},
			{"accepted again", func() { tc.registry.errors.Clear() }, interval, false},
		} {
			step.change()
			time.Sleep(step.wait)

			got := api.Deref(tc.getApp("web").Status.CannotHeal)
			if (got.Reason == api.ReasonPullRefused) != step.isRefused {
				tc.t.Errorf("%s: got %+v, want refused = %t", step.name, got, step.isRefused)
			}

			if step.isRefused {
				tc.requireState(api.Apps.Info(), api.StateFailing, "token has expired")
				tc.requireState(api.Apps.Info(), api.StateFailing, "clusterd secret set registry password -n "+tc.ns)
			}

			if got := tc.getApp("public").Status.CannotHeal; got != nil {
				tc.t.Errorf("%s: got %+v for a public image, want no problem", step.name, got)
			}
		}
	})
}

func TestRepairEndsAHealingProblemAtOnce(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.registry.push("images.test/good:1", goodDigest)
		tc.setPullPassword("first")
		tc.completeApp("web", `{"image":"images.test/good:1"}`)
		tc.applyJob("report", `{"image":"good:1","schedule":"0 12 * * *","configs":{"LEVEL":"web/level"}}`)

		tc.registry.errors.Store("first", errExpired)
		time.Sleep(11 * time.Minute)
		tc.crowdNamespace()

		check := func(what string, repair func(), getProblem func() *api.HealingProblem) {
			time.Sleep(time.Second)

			if getProblem() == nil {
				tc.t.Fatalf("%s: got no problem before the repair", what)
			}

			repair()
			time.Sleep(10 * time.Millisecond)

			if got := getProblem(); got != nil {
				tc.t.Errorf("%s: got %+v after the repair, want no problem", what, got)
			}
		}

		check("config", func() { tc.putConfig("info") },
			func() *api.HealingProblem { return tc.getJob("report").Status.CannotHeal })
		check("pull secret", func() { tc.setPullPassword("second") },
			func() *api.HealingProblem { return tc.getApp("web").Status.CannotHeal })
	})
}

// A registry locks an account after many failed logins.
func TestRefusedPasswordIsSentEverMoreRarely(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		const apps = 4

		tc.setPullPassword("right")

		for i := range apps {
			tc.completeApp(fmt.Sprint("web", i), fmt.Sprintf(`{"image":"images.test/good:%d"}`, i))
		}

		tc.registry.errors.Store("wrong", errExpired)
		time.Sleep(time.Minute)
		tc.registry.logins.Store(0)
		tc.setPullPassword("wrong")
		time.Sleep(14 * time.Minute)

		if got := tc.registry.logins.Load(); got != apps {
			tc.t.Errorf("got %d logins, want those after 0, 1, 3 and 7 minutes", got)
		}

		for i := range apps {
			got := api.Deref(tc.getApp(fmt.Sprint("web", i)).Status.CannotHeal)
			if !strings.Contains(got.Message, "token has expired") {
				tc.t.Errorf("web%d: got %+v, want the refusal", i, got)
			}
		}
	})
}

// Nodes hand a private image to the pods with this grant, also while the registry does not confirm their password.
func TestGrantOfDefaultPullSecretOutlastsARenewal(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.setPullPassword("first")
		tc.completeApp("web", `{"image":"images.test/good:1"}`)
		tc.setPullPassword("second")
		tc.completeApp("worker", `{"image":"images.test/good:1"}`)
		tc.completeApp("own", `{"image":"images.test/good:1","pull_secret":"registry"}`)

		got := map[string]string{}
		for _, pod := range tc.listPods() {
			got[pod.Spec.App] = api.DefaultPullGrant(pod)
		}

		if got["web"] == "" || got["worker"] != got["web"] || got["own"] != "" {
			tc.t.Errorf("got the grants %v, want the same one for web and worker, and none for own", got)
		}
	})
}
