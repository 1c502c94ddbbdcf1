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
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestExpiredTokenEndsWait checks that a command that waits fails when its token expires.
// The server accepts the token until the command has started to wait.
func TestExpiredTokenEndsWait(t *testing.T) {
	meta := api.Meta{Namespace: "default", Name: "web", UID: "u1", Revision: 3, Generation: 1}
	inProgress := api.AppStatus{
		ObservedGeneration: 1,
		Rollout:            api.Rollout{Generation: 1, Number: 1, Phase: api.RolloutInProgress},
	}

	objects := map[string]api.Any{
		"apps":  &api.App{Kind: "App", Meta: meta, Status: inProgress},
		"jobs":  &api.Job{Kind: "Job", Meta: meta, Status: api.JobStatus{Intent: api.NewJobIntent()}},
		"nodes": &api.Node{Kind: "Node", Meta: meta},
		"pods":  &api.Pod{Kind: "Pod", Meta: meta},
	}

	var expired atomic.Bool

	serve(t, func(w http.ResponseWriter, r *http.Request) {
		if expired.Load() {
			w.WriteHeader(http.StatusUnauthorized)
			_ = json.NewEncoder(w).Encode(api.Errorf(api.Unauthenticated, "the token expired"))

			return
		}

		path := strings.Split(strings.TrimPrefix(r.URL.Path, "/v1/"), "/")
		if path[0] == "namespaces" {
			path = path[2:]
		}

		switch o := objects[path[0]]; {
		case r.URL.Query().Has("watch"): // the wait begins
			expired.Store(true)
		case r.Method == http.MethodDelete:
			expired.Store(true)
			_ = json.NewEncoder(w).Encode(o)
		case path[0] == "rebalance":
			expired.Store(true)
			_ = json.NewEncoder(w).Encode(api.Rebalance{
				Moves: []api.PodMove{{Namespace: "default", Pod: "web", UID: "u1"}},
			})
		case len(path) == 1:
			_ = json.NewEncoder(w).Encode(map[string]any{"items": []any{o}, "revision": 3})
		default:
			_ = json.NewEncoder(w).Encode(o)
		}
	})
	t.Setenv("CLUSTERD_NAMESPACE", "")

	for _, args := range [][]string{
		{"get", "apps", "--watch"},
		{"logs", "-f", "app/web"},
		{"rollout", "status", "app/web"},
		{"restart", "app/web"},
		{"job", "run", "web"},
		{"node", "drain", "web"},
		{"delete", "app", "web"},
		{"rebalance"},
	} {
		t.Run(strings.Join(args, " "), func(t *testing.T) {
			expired.Store(false)

			ended := make(chan result, 1)
			go func() { ended <- clusterd("", args...) }()

			r := testkit.Receive(t, "the command ends", ended)
			if r.code != 2 || !strings.Contains(r.err, "the token expired") {
				t.Errorf("got %+v, want exit code 2 because the token expired", r)
			}
		})
	}
}

// TestFailingWatchIsPaced checks that commands back off when each watch fails at once, instead of
// flooding the server with lists and watches.
func TestFailingWatchIsPaced(t *testing.T) {
	meta := api.Meta{Namespace: "default", Name: "web", UID: "u1", Revision: 3}
	objects := stuck{"apps": &api.App{Kind: "App", Meta: meta}}

	t.Setenv("CLUSTERD_ADDR", "https://127.0.0.1:7443")
	t.Setenv("CLUSTERD_CACERT", localServer(t, nil))
	t.Setenv("CLUSTERD_TOKEN", pki.NewUserToken().Reveal())
	t.Setenv("CLUSTERD_NAMESPACE", "")
	t.Setenv("CLUSTERD_DEV", "")

	for _, args := range []string{"get pods --watch", "logs -f app/web"} {
		t.Run(args, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const maxWatches = 30

				var watches atomic.Int64

				handle := func(w http.ResponseWriter, r *http.Request) {
					isPodWatch := r.URL.Query().Has("watch") && strings.HasSuffix(r.URL.Path, "/pods")
					if !isPodWatch || watches.Load() > maxWatches {
						objects.ServeHTTP(w, r)
						return
					}

					watches.Add(1)

					gone := api.WatchEvent[*api.Pod]{Type: api.EventError, Error: api.Errorf(api.Gone, "compacted")}
					_ = json.NewEncoder(w).Encode(gone)
				}

				network := newPipes()
				server := &httptest.Server{
					Listener:    network,
					Config:      &http.Server{Handler: http.HandlerFunc(handle)},
					EnableHTTP2: true,
				}

				server.StartTLS()
				defer server.Close()

				runFor(t, network.dial, time.Minute, strings.Fields(args))

				if got := watches.Load(); got < 10 || got > maxWatches {
					t.Errorf("got %d watches in a minute, want 10 to %d", got, maxWatches)
				}
			})
		})
	}
}
