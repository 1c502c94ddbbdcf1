package gate

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestSmokeTest(t *testing.T) {
	status := func(code int) api.PageResult { return api.PageResult{Status: code} }
	refused, loop := api.PageResult{Reason: api.ReasonConnectionRefused}, api.PageResult{Reason: api.ReasonRedirectLoop}

	// waits is the time until the verdict is final, with a question each second.
	for name, c := range map[string]struct {
		old, new api.PageResult
		health   string // of the new version; the old one checks the front page
		waits    int
		want     Verdict
	}{
		"served":               {status(200), status(200), "/", 0, Passed},
		"sent to a login":      {status(200), status(302), "/", 0, Passed},
		"asks for a login":     {status(200), status(401), "/", 0, Passed},
		"slow":                 {status(200), api.PageResult{Status: 200, Millis: 9000}, "/", 1, Passed},
		"500":                  {status(200), status(500), "/", 10, Failed},
		"403":                  {status(302), status(403), "/", 10, Failed},
		"loop":                 {status(200), loop, "/", 10, Failed},
		"404":                  {status(200), status(404), "/", 60, Failed},
		"moved with its check": {status(200), status(404), "/admin", 0, Passed},
		"500 after that move":  {status(200), status(500), "/admin", 10, Failed},
		"503":                  {status(200), status(503), "/", 60, Failed},
		"refused":              {status(200), refused, "/", 60, Failed},
		"404 in both":          {status(404), status(404), "/", 0, Passed},
		"outage":               {status(503), status(503), "/", 0, Passed},
		"a repair starts":      {status(500), refused, "/", 10, Passed},
		"an API never listens": {status(404), refused, "/", 60, Failed},
		"no old pod":           {api.PageResult{}, status(500), "/", 0, Passed},
	} {
		t.Run(name, func(t *testing.T) {
			rel := release{app: newApp(), hasNewPod: true, hasOldPod: true}
			rel.app.Effective.Health = &api.Health{HTTP: c.health}
			rel.app.Status.History[0].Spec = json.RawMessage(`{"image":"a","health":{"http":"/"}}`)

			waits, test := -1, SmokeTest{verdict: Inconclusive}
			for test.verdict == Inconclusive && waits < 100 {
				waits++
				pages := []api.FrontPage{{URL: "web.test/", Old: c.old, New: c.new}}
				test = test.next(rel, pages, true, time.Unix(int64(1000+waits), 0))
			}

			if test.verdict != c.want || waits != c.waits {
				t.Errorf("got the verdict %d after %d s, want %d after %d s", test.verdict, waits, c.want, c.waits)
			}
		})
	}
}

// A revision that has passed its smoke test may have most of the pods, so it must not lose its visitors again.
func TestRevisionKeepsItsState(t *testing.T) {
	app := newApp()
	app.Status.History = append([]api.Rollout{
		{Revision: "other", Phase: api.RolloutSuperseded, Gate: api.GateSmokeTest},
		{Revision: "new", Phase: api.RolloutSuperseded, Gate: api.GateAnalysis, Checks: &api.RolloutChecks{}},
	}, app.Status.History...)

	if got := Open(app, app.Status.Rollout, false); got.Gate != api.GateAnalysis || got.Checks == nil {
		t.Errorf("got %+v, want the analysis to go on", got)
	}
}

func TestWaitOfStoredRolloutContinuesAndStopsDeadline(t *testing.T) {
	at := func(seconds int64) time.Time { return time.Unix(1000+seconds, 0) }

	app := newApp()
	ro := app.Status.Rollout // as a server without Rollout.Gate has stored it
	ro.Checks, ro.ProgressAt, ro.InconclusiveSince = &api.RolloutChecks{}, at(0), at(5)

	step := Step{App: app}

	for _, c := range []struct {
		now, progressAt int64
		want            api.GateState
	}{{20, 0, api.GateInconclusive}, {65, 60, api.GateAnalysis}, {90, 60, api.GateAnalysis}} {
		var d Decision

		step.Now = at(c.now)
		ro, d = Advance(ro, step)
		step.Analysis = Analysis{rollout: ro.Number, verdict: Inconclusive}

		if ro.Gate != c.want || (d.Wait != "") != (c.want == api.GateInconclusive) ||
			ro.ProgressAt != at(c.progressAt) {
			t.Errorf("after %d s, got %s, %+v and progress at %s, want %+v", c.now, ro.Gate, d, ro.ProgressAt, c)
		}
	}
}
