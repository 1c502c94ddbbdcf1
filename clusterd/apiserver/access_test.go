package apiserver

import (
	"context"
	"encoding/json"
	"io"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// TestNodesReadOnlyTheirPods checks that nodes can read only the pods that they run. Others may have
// confidential environment variables.
func TestNodesReadOnlyTheirPods(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		for _, n := range []string{"w1", "w2"} {
			makeNode(t, c, n, "2", "1Gi")
			makePod(t, c, "on-"+n, "100m", "16Mi")
			bindPod(t, c, "on-"+n, n)
		}

		must(client.Of(c, api.Apps).Create(t.Context(), newApp("web")))(t)

		node := state.Identity{Role: state.RoleNode, Name: "w1"}
		withPrecondition := func(ref string) string {
			return `{"preconditions":[{"ref":` + ref + `}],"writes":[` + nodeStatus + `]}`
		}
		for _, tc := range []struct {
			method, path, body string
			want               int
		}{
			{"GET", "/v1/pods?node=w1", "", 200},
			{"GET", "/v1/namespaces/default/pods?node=w1", "", 200},
			{"GET", "/v1/namespaces/default/pods/on-w1", "", 200},
			{"GET", "/v1/namespaces/default/pods/on-w1/drained?timeout=0s", "", 200},
			{"GET", "/v1/servers", "", 200},
			{"GET", "/v1/services", "", 200},
			{"GET", "/v1/pods", "", 403},
			{"GET", "/v1/pods?node=w2", "", 403},
			{"GET", "/v1/pods?watch=true", "", 403},
			{"GET", "/v1/namespaces/default/pods/on-w2", "", 403},
			{"GET", "/v1/namespaces/default/pods/on-w2/drained", "", 403},
			{"GET", "/v1/apps", "", 403},
			{"GET", "/v1/namespaces/default/apps/web", "", 403},
			{"GET", "/v1/namespaces/default/apps/none", "", 403},
			{"GET", "/v1/events", "", 403},
			{"POST", "/v1/batch", withPrecondition(`{"kind":"Node","name":"w1"}`), 200},
			{"POST", "/v1/batch", withPrecondition(`{"kind":"App","namespace":"default","name":"web"}`), 403},
			{"POST", "/v1/batch", withPrecondition(`{"kind":"Token","name":"t1"}`), 403},
		} {
			if code, got := call(s, node, tc.method, tc.path, tc.body); code != tc.want {
				t.Errorf("%s %s %s: got %d %s, want %d", tc.method, tc.path, tc.body, code, got, tc.want)
			}
		}
	})
}

const nodeStatus = `{"status":{"kind":"Node","meta":{"name":"w1"},"status":{"address":"10.0.0.1"}}}`

// TestNodesReportOnlyOwnEvents checks that nodes can report events only about themselves and their pods,
// because operators act on events.
func TestNodesReportOnlyOwnEvents(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		for _, n := range []string{"w1", "w2"} {
			makeNode(t, c, n, "2", "1Gi")
			makePod(t, c, "on-"+n, "100m", "16Mi")
			bindPod(t, c, "on-"+n, n)
		}

		node := state.Identity{Role: state.RoleNode, Name: "w1"}
		for subject, want := range map[string]int{
			`{"kind":"Node","name":"w1"}`:                          202,
			`{"kind":"Pod","namespace":"default","name":"on-w1"}`:  202,
			`{"kind":"Node","name":"w2"}`:                          403,
			`{"kind":"Pod","namespace":"default","name":"on-w2"}`:  403,
			`{"kind":"Pod","namespace":"default","name":"none"}`:   403,
			`{"kind":"Token","name":"t1"}`:                         403,
			`{"kind":"Namespace","name":"default"}`:                403,
			`{"kind":"App","namespace":"default","name":"on-w1"}`:  403,
			`{"kind":"Service","namespace":"default","name":"w1"}`: 403,
		} {
			body := `{"subject":` + subject + `,"event":{"reason":"test","message":"m","by":"user:alice"}}`
			if code, got := call(s, node, "POST", "/v1/events", body); code != want {
				t.Errorf("event about %s: got %d %s, want %d", subject, code, got, want)
			}
		}

		time.Sleep(2 * time.Second)

		_, got := call(s, system, "GET", "/v1/events", "")
		if !strings.Contains(got, `"by":"node:w1"`) || strings.Contains(got, "alice") {
			t.Errorf("events must name node:w1 as their reporter, got %s", got)
		}

		long := `{"subject":{"kind":"Node","name":"w1"},"event":{"reason":"` + strings.Repeat("x", 200) + `"}}`
		if code, got := call(s, node, "POST", "/v1/events", long); code != 422 {
			t.Errorf("event with a reason of 200 bytes: got %d %s, want 422", code, got)
		}
	})
}

// TestNodeCannotSetHealth checks that a node cannot set its own health with a key in another case, which
// some JSON decoders accept.
func TestNodeCannotSetHealth(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		call(s, system, "PUT", "/v1/nodes/w1", `{}`)

		_, got := call(s, state.Identity{Role: state.RoleNode, Name: "w1"}, "PUT", "/v1/nodes/w1/status",
			`{"status":{"address":"10.0.0.1","Health":{"verdict":"ready"}}}`)
		var n api.Node
		err := json.Unmarshal([]byte(got), &n)
		if err != nil || n.Status.Health.Verdict != "" || strings.Contains(got, "verdict") {
			t.Errorf("a node has set its own health: %s, %v", got, err)
		}
	})
}

// TestAllRoutesAuthenticate checks that only health checks work without credentials. Logins, joins and
// renewals check theirs themselves.
func TestAllRoutesAuthenticate(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		open := []string{"/v1/join", "/v1/renew", "/healthz", "/readyz", api.DiscoveryPath, api.JWKSPath}
		for _, rt := range s.routes() {
			isLogin := rt.Path() == api.LoginPath && rt.Method() != "DELETE"
			if rt.Public != (isLogin || slices.Contains(open, rt.Path())) {
				t.Errorf("%s: route without authentication: %v, want the opposite", rt.Pattern, rt.Public)
			}

			if rt.Public {
				continue
			}

			path := strings.NewReplacer("{namespace}", "default", "{name}", "x").Replace(rt.Path())
			for _, auth := range []string{"", "Bearer", "Bearer x", "Basic YTpi", "bearer ct_a_b"} {
				r := httptest.NewRequest(rt.Method(), path, strings.NewReader("{}"))
				r.Header.Set("Authorization", auth)
				w := httptest.NewRecorder()
				s.ServeHTTP(w, r)

				if w.Code != 401 {
					t.Errorf("%s %s with Authorization %q: got %d %s, want 401",
						rt.Method(), path, auth, w.Code, w.Body)
				}
			}
		}
	})
}

// TestSlowBodyTimesOut checks that an unauthenticated client cannot keep a connection open by sending its
// body very slowly.
func TestSlowBodyTimesOut(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		ca, err := pki.NewCA("test")
		if err != nil {
			t.Fatal(err)
		}

		s.members.Issuer = testIssuer{ca}
		w := &deadlineRecorder{ResponseRecorder: httptest.NewRecorder()}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		r := httptest.NewRequest("POST", "/v1/join", &slowBody{w: w, ctx: ctx}).WithContext(ctx)
		began := time.Now()
		s.ServeHTTP(w, r)

		if took := time.Since(began); w.Code != 400 || took > httpapi.BodyTimeout+time.Second {
			t.Errorf("got %d after %s, want 400 after %s", w.Code, took, httpapi.BodyTimeout)
		}
	})
}

// deadlineRecorder is a response writer that records the read deadline.
type deadlineRecorder struct {
	*httptest.ResponseRecorder
	until time.Time
}

func (d *deadlineRecorder) SetReadDeadline(t time.Time) error {
	d.until = t
	return nil
}

// slowBody returns one byte per second, until the read deadline of w.
type slowBody struct {
	w   *deadlineRecorder
	ctx context.Context
}

func (d *slowBody) Read(b []byte) (int, error) {
	select {
	case <-time.After(time.Second):
	case <-d.ctx.Done():
		return 0, d.ctx.Err()
	}

	if u := d.w.until; u.IsZero() || time.Now().After(u) {
		return 0, io.ErrUnexpectedEOF
	}

	b[0] = ' '

	return 1, nil
}
