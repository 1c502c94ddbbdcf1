package stream

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestFindPreviousLogs checks which logs belong to what ran before. Pods and logs are written as UID@CREATED, with
// optional details.
func TestFindPreviousLogs(t *testing.T) {
	at := func(second int) time.Time { return time.Unix(int64(second), 0) }
	newPod := func(uid string, created int, change func(*api.Pod)) *api.Pod {
		p := &api.Pod{
			Meta:   api.Meta{Name: uid, UID: uid, CreatedAt: at(created)},
			Spec:   api.PodSpec{App: "web"},
			Status: api.PodStatus{Phase: api.PhaseRunning},
		}

		if change != nil {
			change(p)
		}

		return p
	}

	newLog := func(uid string, created int, revision string, ordinal *int) api.PodLog {
		return api.PodLog{Pod: uid, UID: uid, App: "web", CreatedAt: at(created), Revision: revision, Ordinal: ordinal}
	}

	newEndedLog := func(uid string, created, ended int, revision string) api.PodLog {
		l := newLog(uid, created, revision, nil)
		l.EndedAt = at(ended)

		return l
	}

	stopping := func(p *api.Pod) { p.Status.Phase = api.PhaseStopping }
	lost := func(p *api.Pod) { p.Status = api.PodStatus{Phase: api.PhaseLost, EndedAt: at(8)} }

	restarted := func(p *api.Pod) {
		p.Status.Containers = map[string]api.ContainerStatus{api.MainContainer: {Restarts: 1}}
	}

	inRun := func(run string) func(*api.Pod) {
		return func(p *api.Pod) {
			p.Spec.App = ""
			p.Spec.Job = "migrate"
			p.Spec.Run = run
		}
	}

	zero := 0
	one := 1
	for name, test := range map[string]struct {
		pods []*api.Pod
		logs []api.PodLog
		want string
	}{
		"restarted": {
			[]*api.Pod{newPod("a", 5, restarted)},
			[]api.PodLog{newLog("a", 5, "r1", nil), newLog("old", 1, "r1", nil)},
			"a:a previous",
		},
		"replaced by a rollout": {
			[]*api.Pod{newPod("a", 5, nil), newPod("b", 5, nil)},
			[]api.PodLog{
				newLog("a", 5, "r2", nil), newLog("b", 5, "r2", nil), newLog("x", 1, "r1", nil),
				newLog("y", 1, "r1", nil), newLog("older", 0, "r0", nil),
			},
			"a:x b:y",
		},
		"replaced after a rollout": {
			[]*api.Pod{newPod("a", 5, nil), newPod("c", 9, nil)},
			[]api.PodLog{newLog("b", 5, "r2", nil), newLog("x", 1, "r1", nil)}, "a:x c:b",
		},
		"stopping pods are previous": {
			[]*api.Pod{newPod("a", 5, nil), newPod("x", 1, stopping)},
			[]api.PodLog{newLog("a", 5, "r2", nil), newLog("x", 1, "r1", nil)}, "a:x",
		},
		"the oldest pod ended last": {
			[]*api.Pod{newPod("c", 4, nil), newPod("d", 9, nil)},
			[]api.PodLog{newEndedLog("b", 2, 4, "r1"), newEndedLog("a", 1, 9, "r1")},
			"c:b d:a",
		},
		"the oldest pod still stops": {
			[]*api.Pod{newPod("d", 9, nil), newPod("a", 1, stopping)},
			[]api.PodLog{newEndedLog("b", 2, 4, "r1"), newLog("a", 1, "r1", nil)},
			"d:a",
		},
		"the oldest pod was lost": {
			[]*api.Pod{newPod("d", 9, nil), newPod("a", 1, lost)},
			[]api.PodLog{newEndedLog("b", 2, 4, "r1"), newLog("a", 1, "r1", nil)},
			"d:a",
		},
		"no current pod after a rollback": {
			nil,
			[]api.PodLog{newEndedLog("failed", 5, 6, "r2"), newEndedLog("a", 1, 9, "r1")},
			"a:a",
		},
		"same ordinal": {
			[]*api.Pod{newPod("db-0", 5, func(p *api.Pod) { p.Spec.Ordinal = &zero })},
			[]api.PodLog{newLog("other", 4, "r1", &one), newLog("same", 1, "r1", &zero)}, "db-0:same",
		},
		"nothing ran before": {[]*api.Pod{newPod("a", 5, nil)}, []api.PodLog{newLog("a", 5, "r1", nil)}, ""},
		"rolled back before a pod was replaced": {
			[]*api.Pod{newPod("a", 5, nil), newPod("b", 5, nil)},
			[]api.PodLog{
				newLog("a", 5, "r1", nil), newLog("b", 5, "r1", nil), newLog("failed", 9, "r2", nil),
				newLog("old", 1, "r0", nil),
			},
			"a:old failed:failed",
		},
		"no current pod": {
			nil,
			[]api.PodLog{newLog("x", 5, "r2", nil), newLog("y", 6, "r2", nil), newLog("older", 1, "r1", nil)},
			"x:x y:y",
		},
		"earlier run of a job": {
			[]*api.Pod{newPod("one", 1, inRun("1")), newPod("two", 2, inRun("2"))},
			[]api.PodLog{newLog("one", 1, "", nil), newLog("two", 2, "", nil)},
			"two:one",
		},
	} {
		t.Run(name, func(t *testing.T) {
			found := findPreviousLogs(test.pods, test.logs, (&logPrinter{}).hasRestarted)
			var got []string
			for _, uid := range slices.Sorted(maps.Keys(found)) {
				text := uid + ":" + found[uid].pod
				if found[uid].previous {
					text += " previous"
				}

				got = append(got, text)
			}

			if got := strings.Join(got, " "); got != test.want {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}

func TestParseLocation(t *testing.T) {
	for arg, want := range map[string]location{
		"web:/tmp/a":     {"web", "/tmp/a"},
		"app/web:/tmp/a": {"app/web", "/tmp/a"},
		"pods/web-1:a":   {"pods/web-1", "a"},
		"a.sql":          {path: "a.sql"},
		"./a:b":          {path: "./a:b"},
		`C:\a`:           {path: `C:\a`},
		"dir/a:b":        {path: "dir/a:b"},
		"node/w1:/a":     {path: "node/w1:/a"},
	} {
		t.Run(arg, func(t *testing.T) {
			if got := parseLocation(arg); got != want {
				t.Errorf("location = %+v, want %+v", got, want)
			}
		})
	}
}
