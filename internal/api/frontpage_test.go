package api

import (
	"fmt"
	"slices"
	"testing"
)

func TestDescribeRolloutToEdges(t *testing.T) {
	complete := Rollout{Revision: "a", Phase: RolloutComplete}
	running := Rollout{Revision: "b", Phase: RolloutInProgress}
	checked := Rollout{Revision: "b", Phase: RolloutInProgress, Checks: &RolloutChecks{}}
	ended := func(revision string, phase RolloutPhase) Rollout { return Rollout{Revision: revision, Phase: phase} }

	for name, c := range map[string]struct {
		rollouts []Rollout // newest first
		want     string
	}{
		"first":        {[]Rollout{running}, "{  false [] false}"},
		"complete":     {[]Rollout{complete, ended("b", RolloutRolledBack)}, "{  false [] false}"},
		"resize":       {[]Rollout{ended("a", RolloutInProgress), complete}, "{  false [] false}"},
		"unchecked":    {[]Rollout{running, complete}, "{b a true [b] false}"},
		"checked":      {[]Rollout{checked, complete}, "{b a true [] false}"},
		"paused":       {[]Rollout{ended("b", RolloutPaused), complete}, "{ a false [b] false}"},
		"retried":      {[]Rollout{checked, ended("b", RolloutPaused), complete}, "{b a true [] false}"},
		"stored state": {[]Rollout{{Revision: "b", Phase: RolloutPaused, Gate: GateSmokeTestFailed}, complete}, "{ a false [b] false}"},
		"accepted":     {[]Rollout{{Revision: "b", Phase: RolloutInProgress, Gate: GateAccepted}, ended("b", RolloutPaused), complete}, "{b a false [] true}"},
		"passed after a change of replicas, and then superseded": {
			[]Rollout{
				ended("c", RolloutInProgress),
				{Revision: "b", Phase: RolloutSuperseded, Checks: &RolloutChecks{}},
				ended("b", RolloutSuperseded),
				complete,
			},
			"{c a true [c] false}",
		},
		"failed in the first wave": {
			[]Rollout{{Revision: "b", Phase: RolloutPaused, Gate: GateFailed, Wave: 1}, complete},
			"{ a false [b] false}",
		},
		"failed in a later wave": {
			[]Rollout{{Revision: "b", Phase: RolloutPaused, Gate: GateFailed, Wave: 2}, complete},
			"{ a false [] false}",
		},
		"superseded": {[]Rollout{checked, ended("c", RolloutSuperseded), complete}, "{b a true [c] false}"},
		"undo":       {[]Rollout{{Revision: "b", Phase: RolloutInProgress, Reason: ReasonUndo}, complete}, "{b b false [] false}"},
		"undo of a pause": {
			[]Rollout{ended("a", RolloutInProgress), ended("b", RolloutPaused), complete},
			"{a a false [b] false}",
		},
		"rollback": {
			[]Rollout{{Revision: "a", Phase: RolloutInProgress, RollbackOf: 2}, ended("b", RolloutRolledBack), complete},
			"{a a false [b] false}",
		},
	} {
		app := &App{Status: AppStatus{Rollout: c.rollouts[0], History: c.rollouts[1:]}}
		if got := fmt.Sprint(DescribeRolloutToEdges(app)); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestWarningsAboutFrontPages(t *testing.T) {
	served := PageResult{Status: 200, Millis: 20}
	login := PageResult{Status: 200, Location: "a/login"}

	checks := RolloutChecks{FrontPages: []FrontPage{
		{URL: "same/", Old: served, New: PageResult{Status: 200, Millis: 900}},
		{URL: "login/", Old: login, New: login},
		{URL: "api/", Old: PageResult{Status: 404}, New: PageResult{Status: 404}},
		{URL: "asleep/", New: PageResult{Reason: ReasonConnectionRefused}},
		{URL: "gone/", Old: served, New: PageResult{Status: 404}},
		{URL: "down/", Old: PageResult{Status: 500}, New: PageResult{Status: 502}},
		{URL: "moved/", Old: served, New: login},
		{URL: "slow/", Old: served, New: PageResult{Status: 200, Millis: 2300}},
		{URL: "php/", Old: PageResult{Status: 200, Bytes: 20000}, New: PageResult{Status: 200, Bytes: 154}},
		{URL: "tiny/", Old: PageResult{Status: 200, Bytes: 600}, New: PageResult{Status: 200, Bytes: 2}},
		{URL: "open/", Old: login, New: served},
	}}

	want := []string{
		"the front page gone/ fails (404)",
		"the front page down/ fails (502)",
		"the front page moved/ now redirects to a/login",
		"the front page slow/ takes 2300 ms instead of 20",
		"the front page php/ has 154 bytes instead of 20000",
		"the front page open/ no longer redirects to a/login",
	}
	if got := checks.ListWarnings(); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
