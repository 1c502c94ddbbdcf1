//go:build !short

package console_test

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/browsertest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

// shownWays is a script that returns the buttons and links below the findings of a page.
const shownWays = `[...document.querySelectorAll('.ways :is(a, button)')].map(e => e.textContent.trim()).join()`

// showRow adds a row to a table of the open page, as if the feed had sent it. It stays until the test ends, unless the
// feed changes the same row.
func (r *runningConsole) showRow(t *testing.T, table, uid string, row any) {
	t.Helper()

	text, err := json.Marshal(row)
	if err != nil {
		t.Fatal(err)
	}

	const change = `import('/lib/cluster.js').then(({ cluster }) => (cluster.%s.change(%s), true))`

	added := fmt.Sprintf(`[(row => ({ ...row.object, ...row, uid: %q }))(%s)], []`, uid, text)

	r.await(t, fmt.Sprintf(change, table, added))
	t.Cleanup(func() { r.await(t, fmt.Sprintf(change, table, fmt.Sprintf(`[], [%q]`, uid))) })
}

func (r *runningConsole) showState(t *testing.T, state api.ObjectState) {
	t.Helper()
	r.showRow(t, "states", state.Object.String(), state)
}

// TestPagesSelectFromFindings gives the pages answers of a server, and checks that they add no judgement.
func TestPagesSelectFromFindings(t *testing.T) {
	requireBrowser(t)

	c := testcluster.Start(t, testcluster.Config{Nodes: 1})
	admin := c.Client()

	for _, name := range []string{"cart", "pay"} {
		create(t, admin, api.Apps, newApp(name, "web:1"))
		awaitApp(t, admin, name, isRolledOut)
	}

	publish(t, admin, "cart")
	startCanary(t, admin, "pay", "web:2")

	r := startConsole(t, browsertest.New(t), admin)
	watchErrors(t, r.browser)
	r.awaitState(t, "/routes", "default/cart", api.StateHealthy)
	r.awaitState(t, "/apps", "default/pay", api.StateWaiting)

	t.Run("failing app with a canary", func(t *testing.T) { testCanaryHidesNothing(t, r) })
	t.Run("expired certificate", func(t *testing.T) { testExpiredCertificate(t, r) })
	t.Run("volumes", func(t *testing.T) { testSizesOfVolumes(t, r) })
	t.Run("way out", func(t *testing.T) { testWayOut(t, r, admin) })
}

func testCanaryHidesNothing(t *testing.T, r *runningConsole) {
	pay := api.Apps.Ref(api.DefaultNamespace, "pay")
	cart := api.Apps.Ref(api.DefaultNamespace, "cart")

	r.showState(t, api.ObjectState{Object: pay, State: api.StateFailing, Activity: api.StateWaiting})
	r.showState(t, api.ObjectState{Object: cart, State: api.StateFailing})
	r.showRow(t, "problems", "p", api.Finding{Object: pay, Message: "fails requests"})

	const badges = `[...document.querySelector(%q).querySelectorAll('.badge')].map(e => e.dataset.state).join()`

	r.visit(t, "/apps/default/pay")
	r.await(t, fmt.Sprintf(badges, ".crumb")+` === 'failing,waiting'`)

	r.visit(t, "/apps?filter=waiting")
	r.await(t, fmt.Sprintf(badges, "tbody")+` === 'failing,waiting'`)

	r.visit(t, "/")
	r.await(t, heading+` === '2 apps need attention.'`)
	r.await(t, `!/promot|Roll back/i.test(document.body.innerText)`)
}

func testExpiredCertificate(t *testing.T, r *runningConsole) {
	route := api.Routes.Ref(api.DefaultNamespace, "old")
	end := api.Now().Add(-3 * time.Hour)

	r.showRow(t, "routes", "old", map[string]any{"object": route, "certificate": api.Certificate{NotAfter: end}})
	r.showState(t, api.ObjectState{
		Object: route,
		State:  api.StateFailing,
		Reason: api.ReasonCertificateExpiring,
		Since:  end,
	})

	r.visit(t, "/routes?filter=expired")
	r.await(t, `/default.old.*certificate expired.*expired on /s.test(document.querySelector('tbody')?.innerText)`)
}

func testSizesOfVolumes(t *testing.T, r *runningConsole) {
	r.showRow(t, "volumes", "v", map[string]any{
		"object":        api.Volumes.Ref(api.DefaultNamespace, "mail"),
		"size":          200 << 20,
		"declared_size": 400 << 20,
		"used_percent":  67,
		"usage":         "67% of inodes",
	})

	r.visit(t, "/volumes")
	r.awaitText(t, "200Mi, declared 400Mi")
	r.awaitText(t, "67% of inodes")
}

// testWayOut follows the problem of a route from the overview, whose actions are about an app.
func testWayOut(t *testing.T, r *runningConsole, c *client.Client) {
	pay := api.Apps.Ref(api.DefaultNamespace, "pay")

	r.showRow(t, "problems", "p", api.Finding{
		Object:  api.Routes.Ref(api.DefaultNamespace, "cart"),
		Message: "fails requests",
		Fix:     "Abort the rollout.",
		Actions: []api.Action{
			{Operation: "rollout abort", Object: pay},
			{Operation: "route retry", Object: api.Routes.Ref(api.DefaultNamespace, "cart")}, // has no button
			{
				Operation: "rollout undo",
				Object:    api.Apps.Ref(api.DefaultNamespace, "cart"),
				Args:      []string{"--to", "1"},
			},
			{Operation: "logs", Object: pay},
		},
	})

	r.await(t, `(performance.clearResourceTimings(), true)`)
	r.visit(t, "/")
	r.awaitText(t, "Abort the rollout.")
	r.await(t, shownWays+` === 'Abort,Open the log of pay'`)
	r.await(t, `document.querySelector('.operations').dataset.object === 'app pay:'`)
	r.await(t, `!performance.getEntriesByType('resource').some(e => e.name.endsWith('/why'))`)

	r.decline(t, "Abort", `^Abort the rollout of pay\? Generation 1`)
	r.await(t, `(window.confirm = () => true)`)
	r.click(t, "Abort")
	awaitApp(t, c, "pay", func(app *api.App) bool { return app.Spec.Image == "web:1" })
	r.await(t, shownWays+` === 'Open the log of pay'`)
}
