package app

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func listRefused(name string, port int) []api.FailedConnection {
	return []api.FailedConnection{{Failure: api.ConnectionRefused, Name: name, Port: port}}
}

// newRelease returns an app without old pods, whose only new pod has been ready for some seconds.
func newRelease(update string, readyFor float64) givenApp {
	return givenApp{
		Before: json.RawMessage(`{"image": "nginx:1"}`),
		Spec:   json.RawMessage(`{"image": "nginx:2", "update": {` + update + `}}`),
		Since:  new(readyFor + 1),
		Pods:   []plantest.Pod{{Name: "web-b-0", Node: "w1", Age: readyFor + 1, Ready: &readyFor}},
	}
}

func TestReleaseThatFailsToConnectIsWatchedLonger(t *testing.T) {
	db := listRefused("db", 5433)
	unknown := []api.FailedConnection{{Failure: api.ConnectionUnknown, Name: "db"}}

	const waits, completes, fails = api.RolloutInProgress, api.RolloutComplete, api.RolloutRolledBack

	for name, c := range map[string]struct {
		update        string
		readyFor      float64
		failed, known []api.FailedConnection
		isFirst       bool
		hasCrashed    bool
		want          api.RolloutPhase
		warns         bool
	}{
		"it connects":           {readyFor: 6, want: completes},
		"new destination":       {readyFor: 34, failed: db, want: waits, warns: true},
		"it survives":           {readyFor: 36, failed: db, want: completes, warns: true},
		"known destination":     {readyFor: 6, failed: db, known: db, want: completes},
		"another port":          {readyFor: 6, failed: db, known: listRefused("db", 5432), want: waits, warns: true},
		"name was once unknown": {readyFor: 6, failed: db, known: unknown, want: waits, warns: true},
		"short deadline":        {update: `"deadline": "10s"`, readyFor: 30, failed: db, want: waits, warns: true},
		"no proof": {
			update: `"healthy_for": "0s"`, readyFor: 2, failed: db, want: completes, warns: true,
		},
		"first exit":              {readyFor: 2, failed: db, hasCrashed: true, want: fails},
		"exit, known destination": {readyFor: 2, failed: db, known: db, hasCrashed: true, want: waits},
		"first rollout":           {readyFor: 6, failed: db, isFirst: true, want: completes, warns: true},
		"exit in first rollout":   {readyFor: 2, failed: db, isFirst: true, hasCrashed: true, want: waits, warns: true},
	} {
		t.Run(name, func(t *testing.T) {
			g := newRelease(c.update, c.readyFor)
			if c.isFirst {
				g.Before = nil
			}

			app := g.build()
			app.Status.Unreached = c.known

			s := g.state(app)
			pod := &s.Pods[0].Status
			pod.Facts.Connections = c.failed

			if c.hasCrashed {
				pod.Crash = &api.Cause{Reason: api.ReasonCrashLoop, Log: []string{"no database"}, Facts: pod.Facts}
			}

			st := ComputePlan(app, s).Status

			ro := st.RolloutOfNumber(2)
			if ro.Phase != c.want || (len(st.Rollout.Unreached) > 0) != c.warns {
				t.Fatalf("got the phase %s with %v, want %s and a warning: %t", ro.Phase, ro.Unreached, c.want, c.warns)
			}

			if c.want == fails && !slices.Equal(ro.Cause.Log, pod.Crash.Log) {
				t.Errorf("got the cause %+v, want the log of the exit", ro.Cause)
			}

			if c.want == waits && !c.hasCrashed && !strings.Contains(st.Message, "cannot reach db:5433") {
				t.Errorf("got the message %q, want the destination", st.Message)
			}
		})
	}
}

func TestExitFailsNeitherAnUndoNorALaterAttempt(t *testing.T) {
	for name, change := range map[string]func(*api.Rollout){
		"undo":          func(ro *api.Rollout) { ro.Reason = api.ReasonUndo },
		"later attempt": func(ro *api.Rollout) { ro.StartedAt = plantest.Ago(1) },
	} {
		t.Run(name, func(t *testing.T) {
			g := newRelease("", 2)
			app := g.build()
			s := g.state(app)
			change(&app.Status.Rollout)

			facts := api.PodFacts{Connections: listRefused("db", 5432)}
			s.Pods[0].Status.Crash = &api.Cause{Reason: api.ReasonCrashLoop, Facts: facts}

			st := ComputePlan(app, s).Status
			if got := st.RolloutOfNumber(2).Phase; got != api.RolloutInProgress {
				t.Errorf("got the phase %s, want %s", got, api.RolloutInProgress)
			}
		})
	}
}

func TestOnlyHealthyRevisionsExcuseADestination(t *testing.T) {
	g := newRelease("", 1)
	g.Pods = append(g.Pods, plantest.Pod{Name: "web-a-0", Node: "w1", Of: "before", Age: 900, Ready: new(900.0)})

	app := g.build()
	s := g.state(app)
	s.Pods[0].Status.Facts.Connections = listRefused("db", 5433)
	s.Pods[1].Status.Facts.Connections = listRefused("telemetry", 443)
	app.Status = ComputePlan(app, s).Status

	s.Pods = s.Pods[:1] // the old pod has stopped

	if got, want := ComputePlan(app, s).Status.Unreached, listRefused("telemetry", 443); !slices.Equal(got, want) {
		t.Errorf("got the known destinations %v, want %v", got, want)
	}
}

func TestOwnMemberIsNoNewDestination(t *testing.T) {
	for name, c := range map[string]struct {
		host, address string
		warns         bool
	}{
		"member":             {"db-0.members", "10.244.0.1", false},
		"misspelled service": {"db-0.membres", "", true},
		"another app":        {"db-cache", "10.244.0.1", true},
	} {
		member := new(api.Pod)
		member.Status.Facts.Connections = []api.FailedConnection{{Name: c.host, Address: c.address, Port: 9094}}

		s := situation{app: new(api.App)}
		s.app.Meta.Name = "db"
		s.app.Effective.Stateful = new(api.Stateful)
		s.desired = 3
		s.pods.current = []*api.Pod{member}

		if got := listNewUnreached(s); (len(got) > 0) != c.warns {
			t.Errorf("%s: got %v, want a warning: %t", name, got, c.warns)
		}
	}
}

func TestKnownDestinationsAreBounded(t *testing.T) {
	st := &api.AppStatus{Rollout: api.Rollout{Phase: api.RolloutComplete}}
	pod := new(api.Pod)

	for i := range 2 * maxUnreached {
		pod.Status.Facts.Connections = listRefused(fmt.Sprint("host", i), 443)
		st.Unreached = recordUnreached(st, []*api.Pod{pod}, false)
	}

	if len(st.Unreached) != maxUnreached || st.Unreached[0].Name != "host0" {
		t.Errorf("got %v, want the first %d, so that further ones cause no writes", st.Unreached, maxUnreached)
	}

	if got := recordUnreached(st, []*api.Pod{pod}, true); !slices.Contains(got, pod.Status.Facts.Connections[0]) {
		t.Errorf("got %v when a rollout starts, want the current destination", got)
	}
}
