package command

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// stuck serves a cluster whose objects never change, with one object of each kind.
type stuck map[string]api.Any // by plural of the kind

func (s stuck) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	path := strings.Split(strings.TrimPrefix(r.URL.Path, "/v1/"), "/")
	if path[0] == "namespaces" && len(path) > 2 {
		path = path[2:]
	}

	o := s[path[0]]
	last := path[len(path)-1]
	switch {
	case r.URL.Query().Has("watch"), last == "exec", last == "images":
		if last != "exec" {
			w.WriteHeader(http.StatusOK)
			w.(http.Flusher).Flush()
		}

		<-r.Context().Done()
	case path[0] == "rebalance":
		_ = json.NewEncoder(w).Encode(api.Rebalance{
			Moves: []api.PodMove{{Namespace: "default", Pod: "web-1", UID: "u1", From: "w1"}},
		})
	case len(path) == 1 && o == nil:
		_ = json.NewEncoder(w).Encode(map[string]any{"items": []any{}, "revision": 3})
	case len(path) == 1:
		_ = json.NewEncoder(w).Encode(map[string]any{"items": []any{o}, "revision": 3})
	case o == nil:
		w.WriteHeader(http.StatusNotFound)
		_ = json.NewEncoder(w).Encode(api.Errorf(api.NotFound, "there is none"))
	default:
		_ = json.NewEncoder(w).Encode(o)
	}
}

// TestWaitReportsStuckObject runs each command that waits against objects that never reach
// the expected state. Within seconds, the command must report the object and the reason.
func TestWaitReportsStuckObject(t *testing.T) {
	meta := api.Meta{Namespace: "default", Name: "web", UID: "u1", Revision: 3, Generation: 1}
	pod := func(phase api.Phase, message string) *api.Pod {
		m := meta
		m.Name = "web-1"

		return &api.Pod{
			Kind:   "Pod",
			Meta:   m,
			Spec:   api.PodSpec{Node: "w1", App: "web"},
			Status: api.PodStatus{Phase: phase, Message: message},
		}
	}

	app := func(status api.AppStatus) *api.App { return &api.App{Kind: "App", Meta: meta, Status: status} }
	rolling := func(message string) api.AppStatus {
		return api.AppStatus{
			ObservedGeneration: 1,
			Replicas:           1,
			Message:            message,
			Rollout:            api.Rollout{Generation: 1, Number: 1, Phase: api.RolloutInProgress},
		}
	}

	job := &api.Job{Kind: "Job", Meta: meta}
	requested := &api.Job{Kind: "Job", Meta: meta, Status: api.JobStatus{Intent: api.NewJobIntent()}}
	scheduled := &api.Job{
		Kind: "Job",
		Meta: meta,
		Spec: api.JobSpec{Schedule: "0 2 * * *"},
		Status: api.JobStatus{
			ObservedGeneration: 1,
			Next:               time.Date(2030, 5, 1, 2, 0, 0, 0, time.UTC),
			Runs:               []api.Run{{Name: "web-1", Phase: api.RunSucceeded}},
		},
	}

	hanging := *job
	hanging.Status.Runs = []api.Run{{Name: "web-1", Phase: api.RunRunning}}

	node := &api.Node{
		Kind: "Node",
		Meta: api.Meta{Name: "w1", UID: "u1", Revision: 3, Generation: 1},
		Spec: api.NodeSpec{Drain: &api.Drain{}},
	}

	draining := *node
	draining.Status.Drain = &api.DrainStatus{
		Phase:      "draining",
		Remaining:  1,
		WaitingFor: []string{"default/web-1: no other node has room"},
	}

	const noImage, noNode, silentNode = "pulling nginx:nope: not found", "no node fits", "node w1 is unreachable"
	running := pod(api.PhaseRunning, silentNode)
	for _, c := range []struct {
		args    string
		objects stuck
		want    string
	}{
		{"job cancel web", stuck{"jobs": &hanging}, "waiting for the leading server to cancel run web-1"},
		{"job run web", stuck{"jobs": requested}, "waiting for the leading server to start the run of job/default/web"},
		{"rollout abort web", stuck{"apps": app(rolling(noImage))}, "the rollback of app/default/web: " + noImage},
		{"rollout status app/web", stuck{"apps": app(rolling(noImage))}, noImage},
		{"rollout status app/web", stuck{"apps": app(rolling(noNode))}, noNode},
		{
			"rollout status app/web",
			stuck{"apps": app(rolling(""))},
			"waiting for the rollout of app/default/web: 0 of 0 pods are ready",
		},
		{
			"rollout status app/web",
			stuck{"apps": app(api.AppStatus{})},
			"waiting for the leading server to start the rollout of app/default/web",
		},
		{
			"restart app/web",
			stuck{"apps": app(api.AppStatus{ObservedGeneration: 1, Intent: api.Intent{Restart: api.Now()}})},
			"waiting for the leading server to start the rollout of app/default/web",
		},
		{"node drain w1", stuck{"nodes": node}, "waiting for the leading server to start the drain of node/w1"},
		{"node drain w1", stuck{"nodes": &draining}, "no other node has room"},
		{
			"delete app/web",
			stuck{"apps": app(api.AppStatus{}), "pods": running},
			"pod/web-1 to stop on node w1 (" + silentNode + ")",
		},
		{"delete app/web", stuck{"apps": app(api.AppStatus{})}, "waiting for the leading server to remove it"},
		{"delete job/web", stuck{"jobs": job, "pods": running}, "pod/web-1 to stop on node w1 (" + silentNode + ")"},
		{"delete pod/web-1", stuck{"pods": running}, "pod/web-1 to stop on node w1 (" + silentNode + ")"},
		{
			"logs -f app/web",
			stuck{"apps": app(api.AppStatus{Message: noNode})},
			"waiting for a pod of app/default/web: " + noNode,
		},
		{
			"logs -f app/web",
			stuck{"apps": app(rolling("")), "pods": pod(api.PhasePending, noNode)},
			"waiting for pod/web-1 to start: " + noNode,
		},
		{"logs -f job/web", stuck{"jobs": job}, "waiting for a run of job/default/web"},
		{
			"logs -f job/web",
			stuck{"jobs": scheduled},
			"waiting for the next run of job/default/web, scheduled for 2030-05-01 02:00 UTC",
		},
		{
			"logs -f pod/web-1",
			stuck{"pods": pod(api.PhaseStarting, noImage)},
			"waiting for pod/web-1 to start: " + noImage,
		},
		{"exec pod/web-1 -- true", stuck{"pods": running}, "waiting for node w1 to answer for pod/web-1"},
		{"cp pod/web-1:/etc/hosts /tmp", stuck{"pods": running}, "waiting for node w1 to answer for pod/web-1"},
		{"rebalance", stuck{"pods": running}, "waiting for default/web-1 to leave w1"},
		{"events -f", stuck{}, "waiting for events in namespace default: there are none yet"},
		{"get pods --watch", stuck{}, "waiting for pods in namespace default: there are none yet"},
	} {
		t.Run(c.args, func(t *testing.T) {
			ca := localServer(t, nil)
			t.Setenv("CLUSTERD_ADDR", "https://127.0.0.1:7443")
			t.Setenv("CLUSTERD_CACERT", ca)
			t.Setenv("CLUSTERD_TOKEN", pki.NewUserToken().Reveal())
			t.Setenv("CLUSTERD_NAMESPACE", "")
			t.Setenv("CLUSTERD_DEV", "")
			synctest.Test(t, func(t *testing.T) {
				network := newPipes()
				s := &httptest.Server{Listener: network, Config: &http.Server{Handler: c.objects}, EnableHTTP2: true}
				s.StartTLS()
				defer s.Close()

				printed := runFor(t, network.dial, 4*time.Second, strings.Fields(c.args))
				if !strings.Contains(printed, c.want) || strings.Contains(printed, "ended") {
					t.Errorf("clusterd %s printed %q, want %q", c.args, printed, c.want)
				}
			})
		})
	}
}

// TestRolloutStatusEndsWhenSuperseded checks that the command does not wait for the newer rollout before it fails.
func TestRolloutStatusEndsWhenSuperseded(t *testing.T) {
	t.Setenv("CLUSTERD_ADDR", "https://127.0.0.1:7443")
	t.Setenv("CLUSTERD_CACERT", localServer(t, nil))
	t.Setenv("CLUSTERD_TOKEN", pki.NewUserToken().Reveal())
	t.Setenv("CLUSTERD_NAMESPACE", "")
	t.Setenv("CLUSTERD_DEV", "")

	app := &api.App{
		Kind: "App",
		Meta: api.Meta{Namespace: "default", Name: "web", UID: "u1", Revision: 3, Generation: 1},
		Status: api.AppStatus{
			ObservedGeneration: 2,
			Rollout:            api.Rollout{Generation: 2, Number: 2, Phase: api.RolloutInProgress},
			History:            []api.Rollout{{Generation: 1, Number: 1, Phase: api.RolloutSuperseded}},
		},
	}

	synctest.Test(t, func(t *testing.T) {
		network := newPipes()
		s := &httptest.Server{Listener: network, Config: &http.Server{Handler: stuck{"apps": app}}, EnableHTTP2: true}
		s.StartTLS()
		defer s.Close()

		const want = "ended: app/default/web: the rollout was superseded"

		printed := runFor(t, network.dial, 4*time.Second, []string{"rollout", "status", "app/web"})
		if !strings.Contains(printed, want) {
			t.Errorf("printed %q, want %q", printed, want)
		}
	})
}

// TestDeleteEndsWhenCancelled checks that delete fails when a user cancels the deletion,
// and succeeds when a new object has the same name.
func TestDeleteEndsWhenCancelled(t *testing.T) {
	now := api.Now()
	for name, c := range map[string]struct {
		after api.Meta
		want  string
	}{
		"cancelled": {
			api.Meta{Name: "shop", UID: "u1", Revision: 5},
			"ended: namespace/shop was not deleted: the deletion was cancelled",
		},
		"created again": {api.Meta{Name: "shop", UID: "u2", Revision: 6}, "ended"},
	} {
		t.Run(name, func(t *testing.T) {
			ca := localServer(t, nil)
			t.Setenv("CLUSTERD_ADDR", "https://127.0.0.1:7443")
			t.Setenv("CLUSTERD_CACERT", ca)
			t.Setenv("CLUSTERD_TOKEN", pki.NewUserToken().Reveal())
			t.Setenv("CLUSTERD_DEV", "")
			synctest.Test(t, func(t *testing.T) {
				network := newPipes()
				o := api.Namespace{Kind: "Namespace", Meta: api.Meta{Name: "shop", UID: "u1", Revision: 3}}
				s := &httptest.Server{
					Listener:    network,
					EnableHTTP2: true,
					Config: &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
						answer := o
						if r.Method == http.MethodDelete {
							answer.Meta.Revision = 4
							answer.Meta.DeletedAt = &now
							o.Meta = c.after
						}

						_ = json.NewEncoder(w).Encode(answer)
					})},
				}

				s.StartTLS()
				defer s.Close()

				printed := runFor(t, network.dial, time.Second, []string{"delete", "namespace", "shop"})
				if printed != c.want {
					t.Errorf("clusterd delete printed %q, want %q", printed, c.want)
				}
			})
		})
	}
}

// A server answers the read of an object that it has never been able to decode with a conflict.
func TestDeleteRemovesAnUnreadableObject(t *testing.T) {
	t.Setenv("CLUSTERD_ADDR", "https://127.0.0.1:7443")
	t.Setenv("CLUSTERD_CACERT", localServer(t, nil))
	t.Setenv("CLUSTERD_TOKEN", pki.NewUserToken().Reveal())
	t.Setenv("CLUSTERD_DEV", "")

	synctest.Test(t, func(t *testing.T) {
		var isDeleted atomic.Bool

		serve := func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodDelete {
				isDeleted.Store(true)
			} else {
				w.WriteHeader(http.StatusConflict)
			}

			_ = json.NewEncoder(w).Encode(api.App{Meta: api.Meta{Namespace: "default", Name: "web"}})
		}

		network := newPipes()
		s := &httptest.Server{
			Listener:    network,
			EnableHTTP2: true,
			Config:      &http.Server{Handler: http.HandlerFunc(serve)},
		}

		s.StartTLS()
		defer s.Close()

		if printed := runFor(t, network.dial, time.Second, []string{"delete", "app", "web"}); !isDeleted.Load() {
			t.Errorf("clusterd delete printed %q and sent no deletion, want one", printed)
		}
	})
}
