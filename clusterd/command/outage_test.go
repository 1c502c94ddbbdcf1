package command

import (
	"encoding/json"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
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
		"jobs":  &api.Job{Kind: "Job", Meta: meta},
		"nodes": &api.Node{Kind: "Node", Meta: meta},
		"pods":  &api.Pod{Kind: "Pod", Meta: meta},
	}
	var expired atomic.Bool
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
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
	}))
	defer server.Close()
	t.Setenv("CLUSTERD_ADDR", server.URL)
	t.Setenv("CLUSTERD_CACERT", string(pem.EncodeToMemory(&pem.Block{
		Type:  "CERTIFICATE",
		Bytes: server.Certificate().Raw,
	})))
	t.Setenv("CLUSTERD_TOKEN", pki.NewUserToken().Reveal())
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
		expired.Store(false)

		began := time.Now()
		r := clusterd("", args...)
		if r.code != 1 || !strings.Contains(r.err, "the token expired") || time.Since(began) > 10*time.Second {
			t.Errorf("clusterd %s ended after %s: %+v", strings.Join(args, " "), time.Since(began), r)
		}
	}
}
