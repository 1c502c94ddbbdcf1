package apiserver

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// stalledStore is a store whose member has lost its connection to the leader while isStalled is set:
// writes and linearizable reads do not return.
type stalledStore struct {
	store.Store
	isStalled atomic.Bool
	isLocked  bool // reads even ignore their context, as when a commit hangs on the disk
}

func (s *stalledStore) Commit(ctx context.Context, txn store.Txn) (int64, error) {
	if s.isStalled.Load() {
		<-ctx.Done()
		return 0, ctx.Err()
	}

	return s.Store.Commit(ctx, txn)
}

func (s *stalledStore) Revision(ctx context.Context) (int64, error) {
	if s.isLocked {
		ctx = context.WithoutCancel(ctx)
	}

	for s.isStalled.Load() {
		if err := wait.Sleep(ctx, 100*time.Millisecond); err != nil {
			return 0, err
		}
	}

	return s.Store.Revision(ctx)
}

// TestMetricsWithoutQuorum checks that metrics are available while the store does not respond, but only
// to callers with a known token. The errors of other requests explain what is unavailable.
func TestMetricsWithoutQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := &stalledStore{Store: store.NewMemory()}
		s, stop := run(t, Config{
			Store: st,
			Metrics: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				_, _ = io.WriteString(w, "clusterd_store_up 0\n")
			}),
		})
		defer s.Close()
		defer stop()

		c := client.InProcess(s.InProcess(system))
		u := pki.NewUserToken()
		must(client.Of(c, api.Tokens).Create(t.Context(), newUserToken(u.ID, u.Hash())))(t)
		st.isStalled.Store(true)

		began := time.Now()
		w := sendRequest(s, nil, u.Reveal(), "GET", "/metrics")
		if w.Code != http.StatusOK || !strings.Contains(w.Body.String(), "store_up 0") ||
			time.Since(began) > degradedTimeout {
			t.Errorf("metrics: got %d %s after %s, want 200 in time", w.Code, w.Body, time.Since(began))
		}

		if w := sendRequest(s, nil, pki.NewUserToken().Reveal(), "GET", "/metrics"); w.Code != http.StatusUnauthorized {
			t.Errorf("metrics with an unknown token: got %d %s, want 401", w.Code, w.Body)
		}

		if w := sendRequest(s, nil, u.Reveal(), "GET", "/v1/nodes"); w.Code != http.StatusServiceUnavailable ||
			!strings.Contains(w.Body.String(), "no majority of the servers") {
			t.Errorf("nodes: got %d %s, want 503 and the reason", w.Code, w.Body)
		}

		s.cfg.External = &store.ExternalEtcd{Endpoints: []string{"https://10.0.0.254:2379"}}
		if w := sendRequest(s, nil, u.Reveal(), "GET", "/v1/nodes"); w.Code != http.StatusServiceUnavailable ||
			!strings.Contains(w.Body.String(), "the etcd at https://10.0.0.254:2379 does not respond") {
			t.Errorf("nodes with an external etcd: got %d %s, want 503 and the endpoint", w.Code, w.Body)
		}
	})
}

// TestRequestsWithoutQuorum checks that reads and writes fail with the reason while the store does not
// respond.
func TestRequestsWithoutQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := &stalledStore{Store: store.NewMemory()}
		s, stop := run(t, Config{Store: st})
		defer s.Close()
		defer stop()

		ctx := t.Context()
		apps := client.Of(client.InProcess(s.InProcess(system)), api.Apps)
		synctest.Wait()
		st.isStalled.Store(true)

		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()

		if _, err := apps.Create(short, newApp("web")); err == nil || strings.Contains(err.Error(), "majority") {
			t.Errorf("write with a short timeout: got %v, want only the timeout", err)
		}

		_, writeErr := apps.Create(ctx, newApp("web"))
		_, readErr := apps.Get(ctx, "default", "web")
		for what, err := range map[string]error{"write": writeErr, "read": readErr} {
			wantCode(t, err, api.Unready)

			if !strings.Contains(err.Error(), "majority") {
				t.Errorf("%s: got %v, want an error about the missing majority", what, err)
			}
		}
	})
}

// TestCutOffServerSendsItsClientsAway checks each kind of request that would otherwise stay with such a server.
func TestCutOffServerSendsItsClientsAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := &stalledStore{Store: store.NewMemory(), isLocked: true}

		s, stop := run(t, Config{Store: st})
		defer s.Close()
		defer stop()

		c := client.InProcess(s.InProcess(system))
		makeNode(t, c, "w1", "1", "1Gi")
		put(t, s, "/v1/namespaces/default/services/web", `{"spec":{"app":"web"}}`, http.StatusCreated)

		node := state.Identity{Role: state.RoleNode, Name: "w1"}
		ended := make(chan string, 3)

		begin := func(caller state.Identity, path string) {
			go func() {
				call(s, caller, "GET", path, "")
				ended <- path
			}()
		}

		begin(system, "/v1/nodes?watch=true")
		begin(node, "/v1/nodes/w1/objects?watch=true&from=1")
		synctest.Wait()

		st.isStalled.Store(true)
		time.Sleep(time.Second)
		st.isStalled.Store(false)
		time.Sleep(time.Minute)

		if len(ended) > 0 {
			t.Fatalf("an election has ended %s", <-ended)
		}

		begin(system, "/v1/namespaces/default/services/web/served") // no controller writes its endpoints
		synctest.Wait()

		st.isStalled.Store(true)
		time.Sleep(8 * time.Second)

		if len(ended) != cap(ended) {
			t.Fatalf("%d of %d watches and waits have ended, want all", len(ended), cap(ended))
		}

		began := time.Now()

		wantResponse(t, s, node, "PUT", "/v1/nodes/w1/status", `{"status":{}}`, 503, "ask another server")
		wantResponse(t, s, system, "GET", "/v1/nodes", "", 503, "ask another server")

		if took := time.Since(began); took > 0 {
			t.Errorf("the refusals took %s, in which a client may give up instead of failing over", took)
		}

		st.isStalled.Store(false)
		time.Sleep(6 * time.Second)
		wantResponse(t, s, system, "GET", "/v1/nodes", "", 200, "w1")
	})
}
