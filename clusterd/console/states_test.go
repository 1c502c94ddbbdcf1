//go:build !short

package console_test

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/inspect"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/browsertest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func named(name string) api.Meta { return api.Meta{Namespace: api.DefaultNamespace, Name: name} }

// newApp returns an app with one pod, whose rollouts do not wait.
func newApp(name, image string) *api.App {
	return &api.App{Meta: named(name), Spec: api.AppSpec{
		Image:   image,
		Ports:   map[string]api.Port{"http": "8080"},
		Update:  &api.Update{HealthyFor: "0s"},
		Restart: &api.Restart{Backoff: "1s", MaxBackoff: "1s"},
	}}
}

// publish creates a service and a route for an app, both with its name.
func publish(t *testing.T, c *client.Client, app string) {
	t.Helper()

	create(t, c, api.Services, &api.Service{
		Meta: named(app),
		Spec: api.ServiceSpec{App: app, Ports: map[string]api.ServicePort{"http": {Port: 80, Target: "http"}}},
	})
	create(t, c, api.Routes, &api.Route{
		Meta: named(app),
		Spec: api.RouteSpec{Hosts: []string{app + ".example.com"}, Service: app},
	})
}

// change writes an object as edit has changed it.
func change[O api.Any](t *testing.T, c *client.Client, kind *api.Kind[O], meta api.Meta, edit func(O)) {
	t.Helper()

	testkit.EventuallyNoError(t, "a write without a conflict", func() error {
		o, err := client.Of(c, kind).Get(t.Context(), meta.Namespace, meta.Name)
		if err != nil {
			return err
		}

		edit(o)
		_, err = client.Of(c, kind).Put(t.Context(), o)

		return err
	})
}

func awaitApp(t *testing.T, c *client.Client, name string, isMet func(*api.App) bool) {
	t.Helper()

	testkit.Eventually(t, "app "+name, func() bool {
		app, err := client.Of(c, api.Apps).Get(t.Context(), api.DefaultNamespace, name)
		return err == nil && isMet(app)
	})
}

func isRolledOut(app *api.App) bool {
	return app.Status.Rollout.Phase == api.RolloutComplete && app.Status.Rollout.Generation == app.Meta.Generation
}

// startCanary gives an app another image, and waits until its canary waits for a promotion.
func startCanary(t *testing.T, c *client.Client, name, image string) {
	t.Helper()

	awaitApp(t, c, name, isRolledOut)
	change(t, c, api.Apps, named(name), func(app *api.App) {
		app.Spec.Image = image
		app.Spec.Update.Canary = new(1)
	})
	awaitApp(t, c, name, func(app *api.App) bool { return !app.Status.Rollout.HeldSince.IsZero() })
}

// readState returns the column STATE of clusterd get for one object.
func readState(t *testing.T, kind, name string) (string, error) {
	var out bytes.Buffer

	env := cli.New(nil, &out, &out)
	defer env.Close()

	root := &cobra.Command{SilenceUsage: true, SilenceErrors: true}
	root.AddGroup(&cobra.Group{ID: cli.GroupInspect}, &cobra.Group{ID: cli.GroupConnect})
	root.AddCommand(inspect.Commands(env)...)
	root.SetArgs([]string{"get", kind, name})

	if err := root.ExecuteContext(t.Context()); err != nil {
		return "", err
	}

	header, row, _ := strings.Cut(out.String(), "\n")

	return strings.Fields(row[strings.Index(header, "STATE"):])[0], nil
}

// badgeBeside is a script that returns the state in the row of a table that links to a page.
const badgeBeside = `document.querySelector('a.row[href=%q]')?.closest('tr').querySelector('.badge').dataset.state`

// TestStateIsTheSameEverywhere gives objects each kind of state, and reads it from clusterd get, their lists, their
// pages and the overview.
func TestStateIsTheSameEverywhere(t *testing.T) {
	requireBrowser(t)

	c := testcluster.Start(t, testcluster.Config{Nodes: 3})
	admin := c.Client()

	for name, value := range c.Env() {
		t.Setenv(name, value)
	}

	// The database gets the only node that takes pods, and loses it.
	for _, node := range []string{"w1", "w2"} {
		change(t, admin, api.Nodes, api.Meta{Name: node}, func(n *api.Node) { n.Spec.Cordoned = true })
	}

	for _, name := range []string{"web-data", "unused"} {
		create(t, admin, api.Volumes, &api.Volume{Meta: named(name), Spec: api.VolumeSpec{Size: "16Mi"}})
	}

	db := newApp("db", "db:1")
	db.Spec.Mounts = map[string]api.Mount{"/data": {Volume: "web-data"}}
	create(t, admin, api.Apps, db)
	awaitApp(t, admin, "db", isRolledOut)

	c.Nodes["w3"].Kill()
	change(t, admin, api.Nodes, api.Meta{Name: "w1"}, func(n *api.Node) { n.Spec.Cordoned = false })
	awaitApp(t, admin, "db", func(app *api.App) bool { return app.Status.Ready == 0 })

	slow := newApp("slow", "never-ready:1")
	slow.Spec.Update.Deadline = "1h"
	slow.Spec.Health = &api.Health{TCP: new(true), GracePeriod: "1h"}

	for _, app := range []*api.App{newApp("web", "web:1"), newApp("next", "web:1"), newApp("crash", "exit-1:1"), slow} {
		create(t, admin, api.Apps, app)
	}

	publish(t, admin, "web")
	publish(t, admin, "db")
	startCanary(t, admin, "next", "web:2")
	create(t, admin, api.Routes, &api.Route{
		Meta: named("typo"),
		Spec: api.RouteSpec{Hosts: []string{"typo.example.com"}, Service: "wbe"},
	})

	create(t, admin, api.Jobs, &api.Job{
		Meta: named("broken"),
		Spec: api.JobSpec{Image: "exit-1:1", Retries: new(0)},
	})

	r := startConsole(t, browsertest.New(t), admin)
	watchErrors(t, r.browser)

	for _, test := range []struct{ kind, name, want string }{
		{"apps", "web", api.StateHealthy},
		{"apps", "slow", api.StateProgressing},
		{"apps", "next", api.StateWaiting},
		{"apps", "crash", api.StateFailing},
		{"apps", "db", api.StateFailing},
		{"jobs", "broken", api.StateFailing},
		{"services", "web", api.StateHealthy},
		{"services", "db", api.StateFailing},
		{"routes", "web", api.StateHealthy},
		{"routes", "typo", api.StateFailing},
		{"routes", "db", api.StateFailing},
		{"volumes", "unused", api.StateWaiting},
		{"volumes", "web-data", api.StateFailing},
		{"nodes", "w1", api.StateHealthy},
		{"nodes", "w2", api.StateWaiting},
		{"nodes", "w3", api.StateFailing},
	} {
		t.Run(test.kind+" "+test.name, func(t *testing.T) {
			testkit.EventuallyNoError(t, "the state in clusterd get", func() error {
				got, err := readState(t, test.kind, test.name)
				if err == nil && got != test.want {
					return fmt.Errorf("got %s, want %s", got, test.want)
				}

				return err
			})

			page := "/" + test.kind + "/default/" + test.name
			lists := []string{"/" + test.kind}

			switch test.kind {
			case "nodes":
				page = "/nodes/" + test.name
			case "apps":
				lists = append(lists, "/")
			}

			for _, list := range lists {
				r.visit(t, list)
				r.await(t, fmt.Sprintf(badgeBeside+` === %q`, page, test.want))
			}

			r.visit(t, page)
			r.await(t, fmt.Sprintf(`document.querySelector('.crumb .badge')?.dataset.state === %q`, test.want))
			checkValues(t, r)

			r.search(t, strings.TrimSuffix(test.kind, "s")+"/"+test.name)
			r.await(t, fmt.Sprintf(`document.querySelector('#result-0 .badge')?.dataset.state === %q`, test.want))
			r.press(t, "\r")
		})
	}

	t.Run("pods", func(t *testing.T) { testPodsHaveTheStateOfWhy(t, r, admin) })

	r.visit(t, "/routes/default/db")
	r.await(t, `document.querySelector('.facts .badge')?.dataset.state === 'failing'`) // its service

	r.visit(t, "/nodes/w3")
	r.await(t, fmt.Sprintf(badgeBeside+` === 'failing'`, "/apps/default/db"))
	r.await(t, `[...document.querySelectorAll('[aria-label="Affected apps"] tbody tr')].map(row => row.innerText)`+
		`.join().match(/^default.db\s.*1 volume[^,]*$/s)`) // and not web, after which its volume is named

	r.visit(t, "/")
	r.awaitText(t, "1 of 5 apps is healthy.")

	// The arrow keys go through the map, and its tip has the state in which the node is drawn.
	for _, want := range []string{api.StateHealthy, api.StateWaiting, api.StateFailing} {
		r.await(t, `(document.querySelector('canvas').focus(), true)`)
		r.press(t, kb.ArrowRight)
		r.await(t, fmt.Sprintf(`document.querySelector('.tip .badge')?.dataset.state === %q`, want))
	}
}

// testPodsHaveTheStateOfWhy compares the pods on the pages of their apps, which come from brief pods, with why.
func testPodsHaveTheStateOfWhy(t *testing.T, r *runningConsole, c *client.Client) {
	for _, app := range []string{"web", "slow", "crash", "db"} {
		r.visit(t, "/apps/default/"+app)

		testkit.EventuallyNoError(t, "the states of the pods of "+app, func() error {
			pods, _, err := client.Of(c, api.Pods).List(t.Context(), api.DefaultNamespace, client.By("app", app))
			if err != nil || len(pods) == 0 {
				return fmt.Errorf("got %d pods: %v", len(pods), err)
			}

			for _, pod := range pods {
				var why api.Explanation

				path := client.Path(api.Pods.Info(), api.DefaultNamespace, pod.Meta.Name) + "/why"
				if err := c.Call(t.Context(), "GET", path, nil, nil, &why); err != nil {
					return err
				}

				script := fmt.Sprintf(badgeBeside+` ?? ''`, "/pods/default/"+pod.Meta.Name)

				got, err := chromedp.Run(r.browser, chromedp.Evaluate[string](script))
				if got != why.State {
					return fmt.Errorf("%s is %q (%v), want %s", pod.Meta.Name, got, err, why.State)
				}
			}

			return nil
		})
	}
}

// TestPodIsUnknownWhileItsAgentIsDown stops only the agent of a node, so that its pod stays ready in the store.
func TestPodIsUnknownWhileItsAgentIsDown(t *testing.T) {
	requireBrowser(t)

	c := testcluster.Start(t, testcluster.Config{Nodes: 1})
	create(t, c.Client(), api.Apps, newApp("web", "web:1"))
	awaitApp(t, c.Client(), "web", isRolledOut)

	const podState = `document.querySelector('[aria-label=Pods] .badge')?.dataset.state`

	r := startConsole(t, browsertest.New(t), c.Client())
	r.visit(t, "/apps/default/web")
	r.await(t, podState+` === 'healthy'`)

	c.Nodes["w1"].Agent.Stop()
	r.await(t, podState+` === 'unknown'`)

	r.visit(t, "/apps")
	r.await(t, `document.querySelector('.squares .unknown')`)

	r.visit(t, "/")
	r.awaitText(t, "0 pods are ready")

	c.Nodes["w1"].Agent.Start()
	r.awaitText(t, "1 pod is ready")
}
