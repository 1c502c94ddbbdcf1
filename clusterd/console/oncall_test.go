//go:build !short

package console_test

import (
	"fmt"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/browsertest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// shownLog is a script that returns the lines that a log draws.
const shownLog = `(document.querySelector('.lines')?.innerText ?? '')`

// TestOnCall does what a person on call does.
func TestOnCall(t *testing.T) {
	requireBrowser(t)

	c := testcluster.Start(t, testcluster.Config{Nodes: 1})
	r := startConsole(t, browsertest.New(t), c.Client())
	watchErrors(t, r.browser)

	t.Run("releases", func(t *testing.T) { testReleases(t, r, c.Client()) })
	t.Run("pause", func(t *testing.T) { testPause(t, r, c.Client()) })
	t.Run("users of a secret", func(t *testing.T) { testUsersOfSecret(t, r, c.Client()) })
	t.Run("crashes", func(t *testing.T) { testLogOfCrash(t, r, c.Client()) })
	t.Run("long log", func(t *testing.T) { testLongLog(t, r, c) })
}

// testReleases aborts a canary, promotes another one, and rolls that back.
func testReleases(t *testing.T, r *runningConsole, c *client.Client) {
	confirm := func(button, question, image string) {
		t.Helper()

		r.await(t, `(window.asked = '', window.confirm = text => (asked = text, true))`)
		r.click(t, button)
		r.await(t, fmt.Sprintf(`asked.includes(%q)`, question))
		awaitApp(t, c, "web", func(app *api.App) bool { return app.Spec.Image == image && isRolledOut(app) })
	}

	create(t, c, api.Apps, newApp("web", "web:1"))
	r.visit(t, "/apps/default/web")

	startCanary(t, c, "web", "web:2")
	r.awaitText(t, "web:1 → web:2") // a button applies to the rollout that the page shows
	confirm("Abort", "The next terraform apply rolls out the same change again", "web:1")

	startCanary(t, c, "web", "web:3")
	r.awaitText(t, "web:1 → web:3")
	confirm("Promote canary", "The next terraform apply changes nothing", "web:3")

	r.visit(t, "/apps/default/web?tab=history")
	r.await(t, `/^image += "web:1"/.test(document.querySelector('.back + pre')?.innerText)`)

	confirm("Roll back", "terraform plan fails", "web:1")
}

// testPause pauses a namespace in which a canary waits, and resumes it.
func testPause(t *testing.T, r *runningConsole, c *client.Client) {
	setPaused := func(isPaused bool) {
		testkit.EventuallyNoError(t, "a write without a conflict", func() error {
			ns, err := client.Of(c, api.Namespaces).Get(t.Context(), "", api.DefaultNamespace)
			if err != nil {
				return err
			}

			ns.Status.Intent.Paused = isPaused
			_, err = client.Of(c, api.Namespaces).PutPart(t.Context(), ns, "intent")

			return err
		})
		awaitApp(t, c, "next", func(app *api.App) bool { return app.Status.IsPaused() == isPaused })
	}

	create(t, c, api.Apps, newApp("next", "web:1"))
	publish(t, c, "next")
	startCanary(t, c, "next", "web:2")
	setPaused(true)

	paths := []string{"/", "/apps", "/apps/default/next", "/services/default/next", "/routes/default/next"}

	for _, path := range paths {
		r.visit(t, path)
		r.await(t, `document.querySelector('.badge[data-state=paused]') && `+
			`!document.querySelector('[data-status=loading], .actions button') && `+
			`!/0 of 0|0\/0|canary (is|waits)|Rolling out/i.test(document.body.innerText)`)
	}

	setPaused(false)
}

func testUsersOfSecret(t *testing.T, r *runningConsole, c *client.Client) {
	create(t, c, api.Secrets, &api.Secret{
		Meta: named("database"),
		Spec: api.SecretSpec{Data: map[string]string{"password": "sesame"}},
	})

	app := newApp("billing", "billing:1")
	app.Spec.Secrets = map[string]string{"PASSWORD": "database/password"}
	create(t, c, api.Apps, app)

	r.visit(t, "/namespaces/default")
	r.awaitText(t, "database\tbilling")
	r.await(t, `!document.body.textContent.includes('sesame')`)
}

// testLogOfCrash follows the link from the cause of a crash in an init container to its log.
func testLogOfCrash(t *testing.T, r *runningConsole, c *client.Client) {
	app := newApp("crash", "web:1")
	app.Spec.Init = []api.Init{{Name: "prepare", Image: "exit-1:1"}}
	create(t, c, api.Apps, app)

	r.visit(t, "/apps/default/crash")
	r.click(t, "Open the log of")
	r.await(t, `location.search.includes('container=prepare') && `+shownLog+`.includes('about to exit')`)

	r.visit(t, "/apps/default/crash?tab=logs&container=prepare&previous=true")
	r.await(t, shownLog+`.includes('about to exit')`)
}

// testLongLog searches, pauses and filters a log that is longer than what a page loads first.
func testLongLog(t *testing.T, r *runningConsole, c *testcluster.Cluster) {
	const pods, lines = 4, 625

	app := newApp("shop", "toolbox:1")
	app.Spec.Replicas = new(pods)
	app.Spec.Args = []string{"print=order \x1b[1m4711\x1b[0m"}

	for range lines - 2 {
		app.Spec.Args = append(app.Spec.Args, "print=GET /")
	}

	app.Spec.Args = append(app.Spec.Args, "print=GET /up clusterd-health", "listen", "forever")
	create(t, c.Client(), api.Apps, app)
	awaitApp(t, c.Client(), "shop", isRolledOut)

	r.visit(t, "/apps/default/shop?tab=logs")
	r.awaitText(t, "The last 2,000 lines.")
	r.await(t, shownLog+`.includes('clusterd-health') && document.querySelectorAll('.lines p').length < 200`)

	r.click(t, "Hide checks")
	r.awaitText(t, "of which 4 checks are hidden")
	r.await(t, `!`+shownLog+`.includes('clusterd-health')`)

	// Scrolling up pauses the log.
	r.click(t, "Load older lines")
	r.awaitText(t, "2,500 lines")
	r.await(t, `(document.querySelector('.lines').scrollTop = 0, `+shownLog+`.includes('order 4711'))`)
	r.click(t, "Follow")
	r.await(t, `!`+shownLog+`.includes('order 4711')`)

	r.visit(t, "/apps/default/shop?tab=logs&log=Order+4711")
	r.await(t, `document.querySelector('.lines mark')?.textContent === 'order 4711'`)

	r.visit(t, "/apps/default/shop?tab=logs&log=4712")
	r.awaitText(t, "No line that the nodes have kept contains")

	r.visit(t, "/apps/default/shop?tab=logs&to=2020-01-01T00:00:00Z")
	r.awaitText(t, "No lines in this time.")

	r.visit(t, "/apps/default/shop?tab=logs&log=4712")
	c.Nodes["w1"].Kill()
	r.await(t, `/w1/.test(document.querySelector('.logs [data-status=incomplete]')?.textContent)`)
}
