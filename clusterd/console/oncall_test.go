//go:build !short

package console_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/browsertest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// shownLog is a script that returns the lines that a log draws.
const shownLog = `(document.querySelector('.lines')?.innerText ?? '')`

// shownActions is a script that returns the buttons that change an object.
const shownActions = `[...document.querySelectorAll('.actions button')].map(e => e.textContent.trim()).join()`

// decline clicks a button, and declines its question, which must match a regular expression.
func (r *runningConsole) decline(t *testing.T, button, question string) {
	t.Helper()

	r.await(t, `(window.asked = '', window.confirm = text => (asked = text, false))`)
	r.click(t, button)
	r.await(t, fmt.Sprintf(`new RegExp(%q, 's').test(asked)`, question))
}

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
	t.Run("pod that never started", func(t *testing.T) { testPodThatNeverStarted(t, r, c.Client()) })
	t.Run("history", func(t *testing.T) { testHistoryOfRestarts(t, r, c.Client()) })
	t.Run("decided canary", func(t *testing.T) { testDecidedCanary(t, r, c.Client()) })
	t.Run("late restart", func(t *testing.T) { testLateRestart(t, r, c.Client()) })
	t.Run("cells", func(t *testing.T) { testCellsSayWhatTheyMean(t, r, c.Client()) })
	t.Run("restart", func(t *testing.T) { testRestartWithCanary(t, r, c.ClientFrom(api.Origin{Workspace: "prod"})) })
	t.Run("failed releases", func(t *testing.T) { testActionsAfterFailure(t, r, c.Client()) })
	t.Run("abort of an undo", func(t *testing.T) { testAbortOfUndo(t, r, c.Client()) })
	t.Run("sidecar", func(t *testing.T) { testShellOfSidecar(t, r, c.Client()) })
	t.Run("ended pods", func(t *testing.T) { testNodeCountsOnlyLivePods(t, r, c.Client()) })
	t.Run("open pages", func(t *testing.T) { testOpenPagesFollowChanges(t, r, c.Client()) })
	t.Run("volume, URL and quota", func(t *testing.T) { testVolumeURLAndQuota(t, r, c.Client()) })
	t.Run("many changes", func(t *testing.T) { testOlderChanges(t, r) })
	t.Run("sentences", func(t *testing.T) { testNamesKeepTheirCase(t, r) })
	t.Run("preview", func(t *testing.T) { testPreviewHasFewPods(t, r) })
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
	r.await(t, shownActions+` === 'Promote canary,Abort'`)
	r.await(t, `document.querySelector('.events') && /has been healthy since \d\d:\d\d/.test(document.body.innerText)`)
	r.await(t, `document.body.innerText.match(/has been healthy since/g).length === 1`)
	r.await(t, `document.querySelector('[aria-label=Pods]').innerText.match(/canary/g)?.length === 1`)

	r.click(t, "Log of the canary")
	r.await(t, `document.querySelector('[aria-label=Pod]')?.selectedOptions[0].text.endsWith('(canary)')`)
	r.click(t, "Now")

	r.decline(t, "Abort", `Generation 1 \(web:1\) is restored`)
	confirm("Abort", "The next terraform apply rolls out the same change again", "web:1")
	r.await(t, `/generation 2 was aborted by (?!a user)/.test(document.querySelector('.by').innerText)`)
	awaitNoUndo(t, r, "web")

	r.visit(t, "/")
	r.await(t, `document.querySelectorAll('.timeline a[href^="/changes?filter="]').length === 1`)

	// The headline and the history have the same number for the release that was aborted.
	r.visit(t, "/apps/default/web?tab=history")
	r.await(t, `(number => number && [...document.querySelectorAll('.why .head')].some(
		head => head.innerText.match(/\d+/)?.[0] === number && head.innerText.includes('aborted and rolled back')
	))(document.querySelector('.title').innerText.match(/(\d+) was aborted/)?.[1])`)

	r.visit(t, "/apps/default/web?tab=logs")
	r.await(t, `(option => option && (
		option.selected = true, option.parentElement.dispatchEvent(new Event('change'))
	))([...document.querySelectorAll('option')].find(option => option.text.includes('(replaced)')))`)
	r.await(t, `location.search.includes('pod=') && document.querySelector('.lines p')`)

	r.visit(t, "/apps/default/web")
	startCanary(t, c, "web", "web:3")
	r.awaitText(t, "web:1 → web:3")
	confirm("Promote canary", "The next terraform apply changes nothing", "web:3")

	// No finding blames the app, so only its history offers the way back.
	r.visit(t, "/apps/default/web")
	r.await(t, shownActions+` === 'Restart'`)

	r.visit(t, "/apps/default/web?tab=history")
	r.await(t, `/^image += "web:1"/.test(document.querySelector('.back + pre')?.innerText)`)

	r.decline(t, "Roll back", `^Roll web back to generation 3 \(web:1\)\?`)
	confirm("Roll back", "terraform plan fails", "web:1")

	r.visit(t, "/apps/default/web")
	r.await(t, `document.querySelector('.events')?.innerText.match(/undone\s+a user restored.*/g)?.length === 1`)
	awaitNoUndo(t, r, "web")
}

// awaitNoUndo waits until the open page of an app has asked whether an undo would work, and offers none.
func awaitNoUndo(t *testing.T, r *runningConsole, name string) {
	t.Helper()

	r.await(t, `(performance.clearResourceTimings(), true)`)
	r.visit(t, "/apps/default/"+name+"?tab=history")
	r.await(t, `performance.getEntriesByName(location.origin + '/console/can-undo').length > 0`)
	r.await(t, `new Promise(done => requestAnimationFrame(() => setTimeout(done, 0, true)))`)
	r.await(t, shownActions+` === 'Restart'`)
}

// testActionsAfterFailure checks that no restart repeats a failed release without saying so.
func testActionsAfterFailure(t *testing.T, r *runningConsole, c *client.Client) {
	app := newApp("held", "web:1")
	app.Spec.Update.OnFailure = api.OnFailurePause
	create(t, c, api.Apps, app)
	startCanary(t, c, "held", "web:2")

	r.visit(t, "/apps/default/held")
	r.await(t, `(window.confirm = () => true)`)
	r.click(t, "Abort")
	r.await(t, shownActions+` === 'Roll back'`)

	app = newApp("first", "web:1")
	app.Spec.Update.HealthyFor = "1m"
	create(t, c, api.Apps, app)

	r.visit(t, "/apps/default/first")
	r.click(t, "Abort")
	r.decline(t, "Restart", "Generation 1 has failed, and is tried again")
}

// testAbortOfUndo restarts an app, which leaves nothing to undo. Then its page shows an undo in progress.
func testAbortOfUndo(t *testing.T, r *runningConsole, c *client.Client) {
	create(t, c, api.Apps, newApp("back", "web:1"))
	awaitApp(t, c, "back", isRolledOut)

	r.visit(t, "/apps/default/back")
	r.await(t, `(window.confirm = () => true)`)
	r.click(t, "Restart")
	awaitApp(t, c, "back", func(app *api.App) bool { return app.Status.Rollout.Number == 2 && isRolledOut(app) })
	awaitNoUndo(t, r, "back")

	app, err := client.Of(c, api.Apps).Get(t.Context(), api.DefaultNamespace, "back")
	if err != nil {
		t.Fatal(err)
	}

	app.Status.History = []api.Rollout{{Number: 3, Generation: 2, Phase: api.RolloutComplete, Image: "web:2"}}
	app.Status.Rollout.Phase = api.RolloutInProgress
	app.Status.Rollout.Reason = api.ReasonUndo
	r.responses.Store("/v1/namespaces/default/apps/back", app)

	r.visit(t, "/apps/default/back")
	r.decline(t, "Abort", `Generation 2 \(web:2\), which was running before the rollback, is restored(?!.*same change)`)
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
	create(t, c, api.Volumes, &api.Volume{Meta: named("cache"), Spec: api.VolumeSpec{Size: "16Mi"}})
	create(t, c, api.Jobs, &api.Job{
		Meta: named("nightly"),
		Spec: api.JobSpec{Image: "report:1", Schedule: "0 3 * * *"},
	})
	startCanary(t, c, "next", "web:2")

	const nextRun = `document.querySelector('[data-title="Next run"]')?.innerText`

	r.visit(t, "/jobs?filter=nightly")
	r.await(t, nextRun)

	setPaused(true)
	r.await(t, nextRun+` === ''`)

	r.responses.Store("/v1/usage/history?since=24h", api.UsageHistory{
		Namespaces: []api.NamespaceUsage{{Namespace: api.DefaultNamespace}},
		Apps:       []api.AppUsage{},
	})

	for _, path := range []string{
		"/", "/namespaces", "/namespaces/default", "/usage?since=24h", "/volumes", "/volumes/default/cache",
		"/jobs/default/nightly",
	} {
		r.visit(t, path)
		r.await(t, `/is paused since \d\d:\d\d.*clusterd resume/s.test(document.body.innerText)`)
		r.await(t, `!document.body.innerText.includes('Run now')`)
	}

	r.awaitState(t, "/namespaces", api.DefaultNamespace, api.StatePaused)
	r.search(t, "namespace/default")
	r.await(t, `document.querySelector('#result-0 .badge')?.dataset.state === 'paused'`)
	r.press(t, "\r")

	paths := []string{"/", "/apps", "/apps/default/next", "/services/default/next", "/routes/default/next"}

	for _, path := range paths {
		r.visit(t, path)
		r.await(t, `document.querySelector('.badge[data-state=paused]') && `+
			`!document.querySelector('[data-status=loading], .actions button') && `+
			`!/0 of 0|0\/0|[Cc]anary (is|waits)|Rolling out/.test(document.body.innerText)`)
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

	r.visit(t, "/apps/default/crash")
	r.await(t, `(document.querySelector('.events a')?.click(), /tab=logs.*from=.*to=/.test(location.search))`)
}

// testPodThatNeverStarted finds no shell and no link to a log, and the log says why it is empty.
func testPodThatNeverStarted(t *testing.T, r *runningConsole, c *client.Client) {
	const offersNothing = `/no container has started.*missing:1/.test(document.body.innerText) && ` +
		`!/Shell|Open the log/.test(document.querySelector('main').innerText)`

	create(t, c, api.Apps, newApp("mailer", "missing:1"))

	r.visit(t, "/apps/default/mailer?tab=logs")
	r.await(t, offersNothing)

	r.visit(t, "/apps/default/mailer")
	r.await(t, offersNothing)

	r.await(t, `(document.querySelector('[aria-label=Pods] a.row').click(), true)`)
	r.await(t, `document.querySelector('[aria-label=Pod]') && `+offersNothing)
}

// testHistoryOfRestarts shows several rollouts of one generation.
func testHistoryOfRestarts(t *testing.T, r *runningConsole, c *client.Client) {
	create(t, c, api.Apps, newApp("again", "web:1"))

	app, err := client.Of(c, api.Apps).Get(t.Context(), api.DefaultNamespace, "again")
	if err != nil {
		t.Fatal(err)
	}

	old := []byte(`{"image": "web:0"}`)

	app.Status.Rollout = api.Rollout{Number: 4, Generation: 1, Reason: api.RollbackReason(1), RollbackOf: 1}
	app.Status.History = []api.Rollout{
		{Number: 3, Generation: 1, Reason: api.ReasonRestart},
		{Number: 2, Generation: 1, Reason: api.ReasonRestart, Phase: api.RolloutComplete, Spec: old},
		{Number: 1, Generation: 1, Phase: api.RolloutComplete, Spec: old},
	}
	r.responses.Store("/v1/namespaces/default/apps/again", app)

	r.visit(t, "/apps/default/again?tab=history")
	r.await(t, `[...document.querySelectorAll('.why h2')].map(e => e.textContent).join() === `+
		`'Generation 1: rollback to its previous pods,Generation 1: restart,Generation 1: restart,Generation 1'`)
	r.await(t, `new Set([...document.querySelectorAll('section.why')].map(e => e.ariaLabel)).size === 4`)
	r.await(t, `document.querySelectorAll('.back').length === 1`)
}

// testDecidedCanary promotes and aborts a canary while the page keeps reading the app as it was before.
func testDecidedCanary(t *testing.T, r *runningConsole, c *client.Client) {
	create(t, c, api.Apps, newApp("late", "web:1"))
	startCanary(t, c, "late", "web:2")

	app, err := client.Of(c, api.Apps).Get(t.Context(), api.DefaultNamespace, "late")
	if err != nil {
		t.Fatal(err)
	}

	r.responses.Store("/v1/namespaces/default/apps/late", app)

	r.visit(t, "/apps/default/late")
	r.await(t, `(window.confirm = () => true)`)

	// The request does not reach the cluster, so only the page knows of it.
	const intent = "/v1/namespaces/default/apps/late/intent"

	r.responses.Store(intent, app)
	r.click(t, "Promote canary")
	r.await(t, shownActions+` === 'Abort'`)
	r.responses.Delete(intent)

	r.click(t, "Abort")
	r.await(t, shownActions+` === ''`)
}

// testLateRestart confirms a restart after a colleague has started a canary.
func testLateRestart(t *testing.T, r *runningConsole, c *client.Client) {
	create(t, c, api.Apps, newApp("slow", "web:1"))
	awaitApp(t, c, "slow", isRolledOut)

	r.visit(t, "/apps/default/slow")
	r.await(t, shownActions+` === 'Restart'`)

	// A question blocks the page, so the action reads the app only after the colleague's change.
	r.await(t, `(window.confirm = () => {
		const fetchNow = window.fetch
		const answered = new Promise(resolve => (window.answer = resolve))
		window.fetch = (...request) => ((window.fetch = fetchNow), answered.then(() => fetchNow(...request)))
		return true
	})`)
	r.click(t, "Restart")
	r.await(t, `window.answer`)

	startCanary(t, c, "slow", "web:2")
	r.await(t, shownActions+` === 'Promote canary,Abort'`)
	r.await(t, `(answer(), true)`)
	r.awaitText(t, "slow has changed meanwhile")

	app, err := client.Of(c, api.Apps).Get(t.Context(), api.DefaultNamespace, "slow")
	if err != nil || !app.Status.Intent.Restart.IsZero() {
		t.Errorf("got %+v (%v), want no restart", app, err)
	}
}

// testCellsSayWhatTheyMean reads cells for which the API has a zero or nothing.
func testCellsSayWhatTheyMean(t *testing.T, r *runningConsole, c *client.Client) {
	r.responses.Store("/v1/usage/history?since=1h", api.UsageHistory{
		Namespaces: []api.NamespaceUsage{{Namespace: "tiny", MeasuredUsage: api.MeasuredUsage{Seconds: 60}}},
		Apps:       []api.AppUsage{},
	})
	r.visit(t, "/usage?since=1h")
	r.await(t, `document.querySelector('[data-title="Average memory"]')?.innerText === '<1Mi'`)

	r.responses.Store("/v1/changes?limit=1000&since=168h&continue=", api.RecordedChanges{
		Items: []api.RecordedChange{{
			Verb:   "update",
			Object: api.Apps.Ref("shop", "web"),
			At:     api.Now(),
			Fields: []api.FieldChange{{Path: "a", Old: "1"}, {Path: "b", New: "2"}, {Path: "c", Old: "3", New: "4"}},
		}},
	})
	r.visit(t, "/changes?since=168h")
	r.awaitText(t, "a removed: 1\nb added: 2\nc 3 → 4")

	image := api.ImageSpec{
		Repository: "docker.io/library/tools",
		Digest:     "sha256:" + strings.Repeat("5e", 32),
		Tags:       []string{"2"},
		Shared:     true,
		LoadedAt:   api.Now(),
	}
	create(t, c, api.Images, &api.Image{Meta: named(api.NewImageName(image)), Spec: image})

	r.visit(t, "/images")
	r.await(t, `document.querySelector('[data-title="Used by"]')?.innerText === 'nothing'`)

	create(t, c, api.Apps, newApp("tools", "tools:2"))
	r.awaitText(t, "not listed for a shared image")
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

	// The download has more than the view has loaded.
	r.await(t, `(URL.createObjectURL = blob => (window.saved = blob, '#'), true)`)
	r.click(t, "Download")
	r.await(t, fmt.Sprintf(`window.saved?.text().then(text => text.match(/ (GET|order 4711)/g).length === %d)`,
		pods*lines))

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

	r.click(t, "History")
	r.click(t, "Logs")
	r.await(t, `document.querySelector('.logs [type=search]')?.value === 'Order 4711'`)

	r.visit(t, "/apps/default/shop?tab=logs&log=4712")
	r.awaitText(t, "No line that the nodes have kept contains")

	r.visit(t, "/apps/default/shop?tab=logs&to=2020-01-01T00:00:00Z")
	r.awaitText(t, "No lines in this time.")

	r.visit(t, "/apps/default/shop?tab=logs&log=4712")
	c.Nodes["w1"].Kill()
	r.await(t, `/w1/.test(document.querySelector('.logs [data-status=incomplete]')?.textContent)`)
}

// testRestartWithCanary checks that a restart announces its canary, and is not credited to the last apply.
func testRestartWithCanary(t *testing.T, r *runningConsole, terraform *client.Client) {
	app := newApp("api", "api:1")
	app.Spec.Replicas = new(2)
	app.Spec.Update.Canary = new(1)
	create(t, terraform, api.Apps, app)
	awaitApp(t, terraform, "api", isRolledOut)

	r.visit(t, "/apps/default/api")
	r.await(t, `(window.asked = '', window.confirm = text => (asked = text, true))`)
	r.click(t, "Restart")
	r.await(t, `asked.includes('It starts with a canary, which waits for its promotion')`)
	r.await(t, `document.querySelector('.progress')?.closest('section').querySelector('.origin').innerText === ''`)
	r.decline(t, "Abort", `^Abort the restart of api\? Generation 1 (?!.*terraform)`)

	r.click(t, "History")
	r.await(t, `[...document.querySelectorAll('.why .head')].filter(e => e.querySelector('h2'))`+
		`.map(head => head.innerText.includes('prod')).join() === 'false,true'`)
}

func testShellOfSidecar(t *testing.T, r *runningConsole, c *client.Client) {
	app := newApp("proxied", "web:1")
	app.Spec.Sidecars = map[string]api.Container{"proxy": {Image: "proxy:1"}}
	create(t, c, api.Apps, app)
	awaitApp(t, c, "proxied", isRolledOut)

	r.visit(t, "/apps/default/proxied")
	r.click(t, "proxied-")
	r.await(t, `document.querySelector('a[href^="/terminal.html"][href$="container=proxy"]')`)

	r.await(t, `(document.querySelector('.crumb a').click(), true)`)
	r.await(t, `/^\d+ apps?$/.test(`+heading+`)`)
}

func testNodeCountsOnlyLivePods(t *testing.T, r *runningConsole, c *client.Client) {
	create(t, c, api.Jobs, &api.Job{Meta: named("once"), Spec: api.JobSpec{Image: "report:1"}})

	r.visit(t, "/jobs/default/once")
	r.await(t, `document.querySelector('[aria-label=Pods] .badge')?.dataset.state === 'ended'`)

	r.visit(t, "/nodes/w1")
	r.await(t, `/proxied-/.test(document.querySelector('[aria-label=Pods]')?.innerText)`)
	r.await(t, `!/once-/.test(document.querySelector('[aria-label=Pods]').innerText)`)

	r.visit(t, "/nodes")
	testkit.EventuallyNoError(t, "the number of pods in the list", func() error {
		pods, _, err := client.Of(c, api.Pods).List(t.Context(), "", client.By("node", "w1"))
		if err != nil {
			return err
		}

		want := len(slices.DeleteFunc(pods, func(p *api.Pod) bool { return p.Status.Phase.HasEnded() }))

		got, err := chromedp.Run(r.browser,
			chromedp.Evaluate[int](`Number(document.querySelector('.rows td:nth-child(3)').innerText)`))
		if err == nil && got != want {
			return fmt.Errorf("got %d, want %d", got, want)
		}

		return err
	})
}

// testOpenPagesFollowChanges changes what the summaries of the feed do not have.
func testOpenPagesFollowChanges(t *testing.T, r *runningConsole, c *client.Client) {
	create(t, c, api.Volumes, &api.Volume{Meta: named("data"), Spec: api.VolumeSpec{Size: "1Gi"}})

	r.visit(t, "/volumes/default/data")
	r.await(t, `/Restore test passed\s+never/.test(document.body.innerText)`)

	testkit.EventuallyNoError(t, "a write without a conflict", func() error {
		volume, err := client.Of(c, api.Volumes).Get(t.Context(), api.DefaultNamespace, "data")
		if err != nil {
			return err
		}

		volume.Status.RestoreTest.PassedAt = api.Now()
		_, err = client.Of(c, api.Volumes).PutPart(t.Context(), volume, "restore_test")

		return err
	})
	r.await(t, `/Restore test passed\s+\d+s ago/.test(document.body.innerText)`)

	// Only the explanation has the addresses of a route, and they change with nodes, not with the route.
	const why = "/v1/namespaces/default/routes/next/why"

	r.responses.Store(why, api.Explanation{Summary: "serves at 10.0.0.1 and 10.0.0.2"})
	r.visit(t, "/routes/default/next")
	r.awaitText(t, "10.0.0.2")
	r.responses.Store(why, api.Explanation{Summary: "serves at 10.0.0.1"})
	r.await(t, heading+` === 'Serves at 10.0.0.1.'`)
	r.responses.Delete(why)

	r.visit(t, "/changes?filter=node/w1+cordoned")
	r.awaitText(t, "Nothing matches")

	for _, isCordoned := range []bool{true, false} {
		change(t, c, api.Nodes, api.Meta{Name: "w1"}, func(n *api.Node) { n.Spec.Cordoned = isCordoned })
	}

	r.awaitText(t, "update node w1")
}

// testVolumeURLAndQuota finds an app's volume, URL and service by what pages print, and reads their numbers.
func testVolumeURLAndQuota(t *testing.T, r *runningConsole, c *client.Client) {
	create(t, c, api.Volumes, &api.Volume{Meta: named("uploads"), Spec: api.VolumeSpec{Size: "16Mi"}})

	app := newApp("wiki", "wiki:1")
	app.Spec.Mounts = map[string]api.Mount{"/data": {Volume: "uploads"}}
	create(t, c, api.Apps, app)
	publish(t, c, "wiki")

	service, err := client.Of(c, api.Services).Get(t.Context(), api.DefaultNamespace, "wiki")
	if err != nil {
		t.Fatal(err)
	}

	const listed = `[...document.querySelectorAll('a.row')].map(a => a.textContent).join()`

	r.visit(t, "/services?filter="+service.Effective.IP)
	r.await(t, listed+`.includes('default/wiki')`)

	r.visit(t, "/volumes?filter=wiki")
	r.await(t, listed+` === 'default/uploads'`)

	r.click(t, "default/uploads")
	r.await(t, `/Full\s+not measured/.test(document.body.innerText)`) // a simulated node measures nothing

	r.visit(t, "/")
	r.await(t, `document.querySelector('[aria-label=Apps] a[href="https://wiki.example.com"]')`)

	change(t, c, api.Namespaces, api.Meta{Name: api.DefaultNamespace}, func(namespace *api.Namespace) {
		namespace.Spec.Quota = &api.Quota{Volumes: new(7)}
	})
	r.visit(t, "/namespaces/default")
	r.await(t, `/volumes\s+[1-9]\s+7/.test(document.querySelector('[aria-label=Quota]')?.innerText)`)
}

// testOlderChanges pages through more changes than one answer has, and opens the fields of a large one.
func testOlderChanges(t *testing.T, r *runningConsole) {
	const path = "/v1/changes?limit=1000&since=720h&continue="

	newest := api.RecordedChange{Verb: "update", Object: api.Apps.Ref("shop", "newest"), At: api.Now()}
	for i := range 8 {
		newest.Fields = append(newest.Fields, api.FieldChange{Path: fmt.Sprint("env.KEY_", i), New: "1"})
	}

	oldest := api.RecordedChange{Verb: "create", Object: api.Apps.Ref("shop", "oldest"), At: api.Now()}

	r.responses.Store(path, api.RecordedChanges{Items: []api.RecordedChange{newest}, Continue: "next"})
	r.responses.Store(path+"next", api.RecordedChanges{Items: []api.RecordedChange{oldest}})

	r.visit(t, "/changes?since=720h")
	r.awaitText(t, "there are older ones")
	r.await(t, `(document.querySelector('summary').click(), document.body.innerText.includes('env.KEY_7'))`)

	r.click(t, "Older changes")
	r.awaitText(t, "shop/oldest")
	r.awaitText(t, "there are newer ones")

	r.click(t, "Newest changes")
	r.awaitText(t, "shop/newest")
}

func testPreviewHasFewPods(t *testing.T, r *runningConsole) {
	r.await(t, `import('/pages/logs.js').then(logs => logs.choosePreviewed(
		['waiting', 'healthy', 'healthy', 'healthy', 'failing', 'failing', 'failing', 'failing'].map(
			(state, i) => ({ name: 'p' + i, state, created: i }),
		),
	).join() === 'p7,p6,p5,p3,p2')`)
}

func testNamesKeepTheirCase(t *testing.T, r *runningConsole) {
	for text, want := range map[string]string{
		"web-5d8-x2: waiting": "web-5d8-x2: waiting.",
		"w1 is down":          "w1 is down.",
		"shop/web fails":      "shop/web fails.",
		"waiting: no node":    "Waiting: no node.",
		"ready":               "Ready.",
	} {
		r.await(t, fmt.Sprintf(`import('/lib/format.js').then(format => format.toSentence(%q) === %q)`, text, want))
	}
}
