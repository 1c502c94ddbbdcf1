package provider_test

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// invoke invokes an action, and returns its progress and its formatted diagnostics.
func (p *plugin) invoke(name string, config attrs) (progress []string, diagnostics string) {
	p.t.Helper()

	stream, err := p.server.InvokeAction(p.t.Context(), &tfprotov6.InvokeActionRequest{
		ActionType: name,
		Config:     p.newValue(p.schema.ActionSchemas[name].Schema.ValueType(), config),
	})
	if err != nil {
		p.t.Fatal(err)
	}

	for event := range stream.Events {
		switch e := event.Type.(type) {
		case tfprotov6.ProgressInvokeActionEventType:
			progress = append(progress, e.Message)
		case tfprotov6.CompletedInvokeActionEventType:
			diagnostics = formatDiagnostics(e.Diagnostics)
		}
	}

	return progress, diagnostics
}

// checkInvoke invokes an action, and matches its last progress and its diagnostics against regular expressions.
func (p *plugin) checkInvoke(name string, config attrs, wantProgress, wantDiagnostics string) {
	p.t.Helper()

	progress, diagnostics := p.invoke(name, config)
	if !regexp.MustCompile("(?s)" + wantDiagnostics).MatchString(diagnostics) {
		p.t.Errorf("%s: got the diagnostics %q, want %s", name, diagnostics, wantDiagnostics)
	}

	if got := strings.Join(progress, "\n"); !regexp.MustCompile(wantProgress).MatchString(got) {
		p.t.Errorf("%s: got the progress %q, want %s", name, got, wantProgress)
	}
}

// createObject creates an object without Terraform.
func createObject[O api.Any](t *testing.T, c *cluster, kind *api.Kind[O], o O) {
	t.Helper()

	if _, err := client.Of(c.Client(), kind).Create(t.Context(), o); err != nil {
		t.Fatal(err)
	}
}

func TestActions(t *testing.T) {
	t.Parallel()

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{Nodes: 1})}

	const none = "^$"

	// startApp returns the configuration of actions for a new app whose rollout is complete.
	startApp := func(t *testing.T, canary *int) (p *plugin, ns string, config attrs) {
		t.Parallel()

		ns = c.createNamespace(t)
		app := &api.App{Meta: api.Meta{Namespace: ns, Name: "web"}}
		app.Spec.Image = "web:1"
		app.Spec.Replicas = new(2)
		app.Spec.Update = &api.Update{HealthyFor: "0s", Canary: canary}
		createObject(t, c, api.Apps, app)
		c.awaitRollouts(t, ns)

		p, _ = newPlugin(t, c.buildSettings())

		return p, ns, attrs{"app": newString("web"), "namespace": newString(ns)}
	}

	t.Run("restart", func(t *testing.T) {
		p, ns, config := startApp(t, nil)
		before := c.getApp(t, ns, "web")

		p.checkInvoke("clusterd_restart", config, "2 of 2 pods ready", none)

		after := c.getApp(t, ns, "web")
		if r := after.Status.Rollout; r.Phase != api.RolloutComplete || r.Revision == before.Status.Rollout.Revision {
			t.Errorf("got the rollout %+v, want a complete one of a new revision", r)
		}

		if after.Meta.Generation != before.Meta.Generation {
			t.Errorf("got generation %d, want an unchanged spec", after.Meta.Generation)
		}
	})

	t.Run("promote", func(t *testing.T) {
		p, ns, config := startApp(t, new(1))
		p.checkInvoke("clusterd_promote", config, "no canary is waiting", none)

		c.writeApp(t, ns, "web", func(a *api.App) { a.Spec.Image = "web:2" })
		p.checkInvoke("clusterd_promote", config, "2 updated", none)

		if r := c.getApp(t, ns, "web").Status.Rollout; r.Phase != api.RolloutComplete || r.Image != "web:2" {
			t.Errorf("got the rollout %+v, want a complete one of web:2", r)
		}

		p.checkInvoke("clusterd_restart", config, "", "^warning .*the canary is waiting for promotion")
	})

	t.Run("failed-canary", func(t *testing.T) {
		p, ns, config := startApp(t, new(1))
		c.writeApp(t, ns, "web", func(a *api.App) { a.Spec.Image = "cannot-start:1" })

		const want = "^error .*rollout of cannot-start:1 failed .*clusterd why app/web"

		p.checkInvoke("clusterd_promote", config, "", want)
		c.awaitRollback(t, ns, "web")
		p.checkInvoke("clusterd_promote", config, "", want)
	})

	for image, want := range map[string]struct{ progress, diagnostics string }{
		"report": {"succeeded: 1 of 1 pods succeeded", none},
		"exit-3": {"failed: 0 of 1", `^error Job \S+: run nightly-m\w+ failed: .*about to exit with 3`},
	} {
		t.Run("run-"+image, func(t *testing.T) {
			t.Parallel()

			job := &api.Job{Meta: api.Meta{Namespace: c.createNamespace(t), Name: "nightly"}}
			job.Spec.Image = image + ":1"
			job.Spec.Schedule = "@daily"
			job.Spec.Suspend = new(true)
			job.Spec.Retries = new(0)
			createObject(t, c, api.Jobs, job)

			p, _ := newPlugin(t, c.buildSettings())
			config := attrs{"job": newString("nightly"), "namespace": newString(job.Meta.Namespace)}
			p.checkInvoke("clusterd_run_job", config, want.progress, want.diagnostics)
		})
	}

	t.Run("mistakes", func(t *testing.T) {
		p, _ := newPlugin(t, c.buildSettings())
		p.checkInvoke("clusterd_restart", attrs{"app": newString("nope")}, none, "^error Cannot read app default/nope")
		p.checkInvoke("clusterd_run_job", attrs{"job": newString("a/b")}, none, "^error .*Invalid job")
		p.checkInvoke("clusterd_promote", attrs{"app": newString("web"), "timeout": newString("soon")},
			none, "^error .*Invalid timeout")
	})
}

// The SDK serves list resources and actions only if the server has all their methods.
var (
	_ tfprotov6.ListResourceServer = (*server)(nil)
	_ tfprotov6.ActionServer       = (*server)(nil)
)

// listExamples returns the files with the examples of all actions and all list resources.
func listExamples(t *testing.T) (actions, lists []string) {
	t.Helper()

	schema, err := newServer(t).GetProviderSchema(t.Context(), &tfprotov6.GetProviderSchemaRequest{})
	if err != nil {
		t.Fatal(err)
	}

	for _, name := range slices.Sorted(maps.Keys(schema.ActionSchemas)) {
		actions = append(actions, testkit.Path(fmt.Sprintf("examples/actions/%s/action.tf", name)))
	}

	for _, name := range slices.Sorted(maps.Keys(schema.ListResourceSchemas)) {
		lists = append(lists, testkit.Path(fmt.Sprintf("examples/list-resources/%s/list-resource.tfquery.hcl", name)))
	}

	return actions, lists
}

func TestActionsAndListResourcesHaveExamples(t *testing.T) {
	actions, lists := listExamples(t)

	for _, file := range slices.Concat(actions, lists) {
		if _, err := os.Stat(file); err != nil {
			t.Errorf("an example is missing: %v", err)
		}
	}
}
