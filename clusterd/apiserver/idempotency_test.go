package apiserver

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/idempotency"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/historytest"
)

// TestRepeatedWriteIsNotExecuted checks that a repeated write gets the first response again, and does not
// change what was written to its object in between.
func TestRepeatedWriteIsNotExecuted(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const path = "/v1/namespaces/default/configs/a"
		value := func(v string) string { return `{"spec":{"data":{"k":"` + v + `"}}}` }
		request := func(
			caller state.Identity, id, method, path, body string, want int, header ...string,
		) (config api.Config) {
			t.Helper()

			code, got := call(s, caller, method, path, body, append(header, api.HeaderRequestID, id)...)
			if code != want {
				t.Fatalf("%s %s with request ID %q: %d %s, want %d", method, path, id, code, got, want)
			}

			_ = json.Unmarshal([]byte(got), &config)

			return config
		}
		checkEqual := func(name string, a, b api.Config) {
			t.Helper()

			if a.Meta.UID != b.Meta.UID || a.Meta.Generation != b.Meta.Generation ||
				a.Meta.Revision != b.Meta.Revision || a.Spec.Data["k"] != b.Spec.Data["k"] {
				t.Errorf("%s: first response %+v, repeated %+v, want the same", name, a, b)
			}
		}
		read := func(want int) api.Config {
			t.Helper()
			return request(ann, "", "GET", path, "", want)
		}

		create := func() api.Config {
			t.Helper()
			return request(ann, "create", "PUT", path, value("1"), 201, "If-None-Match", "*")
		}
		first := create()
		checkEqual("create", first, create())
		request(ann, "delete", "DELETE", path, "", 200)
		checkEqual("create after a delete", first, create())
		read(404)

		request(ann, "create again", "PUT", path, value("2"), 201)
		checkEqual("delete after a create", first, request(ann, "delete", "DELETE", path, "", 200))
		second := read(200)

		replace := func() api.Config {
			t.Helper()
			return request(ann, "replace", "PUT", path, value("3"), 200, "If-Match", "1")
		}
		third := replace()
		request(ann, "other", "PUT", path, value("4"), 200)
		checkEqual("replace after another replace", third, replace())

		last := read(200)
		if last.Meta.UID != second.Meta.UID || last.Meta.Generation != 3 || last.Spec.Data["k"] != "4" {
			t.Errorf("the repeated requests changed the object: %+v", last)
		}

		// request IDs are separate for each user
		request(state.Identity{Role: state.RoleUser, Name: "bob"}, "create", "PUT", path, value("1"), 409,
			"If-None-Match", "*")
		request(ann, "create", "PUT", path+"b", value("1"), 201, "If-None-Match", "*")
	})
}

// TestRepeatedBatchIsNotExecuted checks that a batch that is sent several times, also concurrently, is
// executed once.
func TestRepeatedBatchIsNotExecuted(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		body := `{"writes":[` +
			`{"create":{"kind":"Config","meta":{"namespace":"default","name":"a"},"spec":{"data":{"k":"1"}}}},` +
			`{"create":{"kind":"Config","meta":{"namespace":"default","name":"b"},"spec":{"data":{"k":"1"}}}}]}`
		responses := make([]string, 8)
		var all sync.WaitGroup
		for i := range responses {
			all.Go(func() {
				var code int
				code, responses[i] = call(s, ann, "POST", "/v1/batch", body, api.HeaderRequestID, "x")
				if code != 200 {
					t.Errorf("concurrent batch: got %d %s, want 200", code, responses[i])
				}
			})
		}

		all.Wait()

		for _, r := range responses {
			if r != responses[0] {
				t.Errorf("concurrent batches got different responses: %s and %s", responses[0], r)
			}
		}

		if err := client.Of(c, api.Configs).Delete(t.Context(), "default", "a", ""); err != nil {
			t.Fatal(err)
		}

		if _, got := call(s, ann, "POST", "/v1/batch", body, api.HeaderRequestID, "x"); got != responses[0] {
			t.Errorf("first response %s, repeated %s, want the same", responses[0], got)
		}

		_, err := client.Of(c, api.Configs).Get(t.Context(), "default", "a")
		wantCode(t, err, api.NotFound)
	})
}

// TestIdempotencyRecordsExpire checks that old idempotency records are removed, and the error for a
// repeated request whose response is no longer in the store.
func TestIdempotencyRecordsExpire(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const path = "/v1/namespaces/default/configs/a"
		configBody := `{"spec":` + samples["Config"] + `}`
		put := func() (int, string) {
			return call(s, ann, "PUT", path, configBody, api.HeaderRequestID, "x", "If-None-Match", "*")
		}
		countRecords := func() (n int) {
			must(s.cache.Latest(t.Context()))(t).Each(idempotency.Prefix, "", func(*state.Object) bool {
				n++
				return true
			})

			return n
		}

		if code, got := put(); code != 201 {
			t.Fatalf("create a config: got %d %s, want 201", code, got)
		}

		if err := client.Of(c, api.Configs).Delete(t.Context(), "default", "a", ""); err != nil {
			t.Fatal(err)
		}

		must(client.Of(c, api.Configs).Create(t.Context(), &api.Config{
			Meta: api.Meta{Namespace: "default", Name: "b"},
			Spec: api.ConfigSpec{Data: map[string]string{"k": "1"}},
		}))(t)

		if err := s.store.Compact(t.Context(), must(s.store.Revision(t.Context()))(t)); err != nil {
			t.Fatal(err)
		}

		if code, got := put(); code != 409 || !strings.Contains(got, "was already executed at revision") {
			t.Errorf("repeated request whose response was compacted: %d %s, want 409", code, got)
		}

		for i := range 2*500 + 1 {
			code, got := call(s, ann, "PUT", fmt.Sprintf("/v1/namespaces/default/configs/c%d", i), configBody,
				api.HeaderRequestID, "x")
			if code != 201 {
				t.Fatalf("create a config: got %d %s, want 201", code, got)
			}
		}

		if n := countRecords(); n != 2*500+2 {
			t.Errorf("%d records, want %d", n, 2*500+2)
		}

		time.Sleep(7 * time.Minute)

		if n := countRecords(); n != 0 {
			t.Errorf("%d records are left after 7 minutes, want 0", n)
		}

		if code, got := put(); code != 201 {
			t.Errorf("same request after its record expired: %d %s, want 201", code, got)
		}
	})
}

// TestRetriesAreLinearizable checks that the history of clients is linearizable although responses get
// lost and some requests are executed late.
func TestRetriesAreLinearizable(t *testing.T) {
	for seed := range countSeeds(t) {
		var history historytest.History
		bubble(t, func(t *testing.T, s *Server, c *client.Client) {
			network := &unreliableNetwork{server: s.InProcess(ann), random: rand.New(rand.NewPCG(3, seed))}
			ctx, stop := context.WithCancel(t.Context())
			var all sync.WaitGroup
			for id := range 4 {
				cl := client.InProcess(network)
				all.Go(func() { history.RunClient(ctx, cl, id) })
			}

			all.Go(func() { history.Watch(ctx, t, c) })

			for range 8 {
				time.Sleep(500 * time.Millisecond)
				history.NextRound()
			}

			stop()
			all.Wait()
			network.delayed.Wait()
			history.CheckKept(t, c)
			t.Logf("%d responses lost, %d of them to delayed requests", network.lost, network.lostDelayed)
		})
		history.Check(t)
	}
}

// unreliableNetwork loses a third of the responses to writes. Half of these requests reach the server
// only after a delay, when the client may have repeated them already.
type unreliableNetwork struct {
	server  http.Handler
	delayed sync.WaitGroup // requests that have not reached the server yet

	mu                sync.Mutex
	random            *rand.Rand
	lost, lostDelayed int
}

func (n *unreliableNetwork) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	n.mu.Lock()
	isLost := n.random.IntN(3) == 0

	isDelayed := n.random.IntN(2) == 0
	delay := time.Duration(n.random.IntN(300)) * time.Millisecond
	isLost = isLost && r.Method != http.MethodGet
	if isLost {
		n.lost++
		if isDelayed {
			n.lostDelayed++
		}
	}

	n.mu.Unlock()

	if !isLost {
		n.server.ServeHTTP(w, r)
		return
	}

	body, _ := io.ReadAll(r.Body)

	sent := r.Clone(context.WithoutCancel(r.Context()))
	sent.Body = io.NopCloser(bytes.NewReader(body))
	if isDelayed {
		n.delayed.Go(func() {
			time.Sleep(delay)
			n.server.ServeHTTP(httptest.NewRecorder(), sent)
		})
	} else {
		n.server.ServeHTTP(httptest.NewRecorder(), sent)
	}

	http.Error(w, "the response was lost", http.StatusServiceUnavailable)
}
