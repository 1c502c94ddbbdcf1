package apiserver

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/flowcontrol"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestOverload fills the queue of one client. Its next request is rejected, while
// other clients, admins, controllers and the reports of nodes are served at once.
func TestOverload(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		must(client.Of(c, api.Roles).Create(t.Context(), &api.Role{
			Meta: api.Meta{Name: "reader"},
			Spec: api.RoleSpec{
				Rules: map[string]api.Rule{
					"read": {Namespaces: []string{"*"}, Kinds: []string{"*"}, Verbs: []string{"read"}},
				},
			},
		}))(t)
		issue := func(id string, spec api.TokenSpec) string {
			u := pki.UserToken{ID: id, Secret: pki.NewUserToken().Secret}
			spec.Hash = u.Hash()
			must(client.Of(c, api.Tokens).Create(t.Context(), &api.Token{Meta: api.Meta{Name: id}, Spec: spec}))(t)

			return u.Reveal()
		}
		flood := issue("flood", api.TokenSpec{Roles: []string{"reader"}})
		other := issue("other", api.TokenSpec{Roles: []string{"reader"}})
		admin := issue("boss", api.TokenSpec{Roles: []string{api.RoleAdmin}})
		makeNode(t, c, "w1", "1", "1Gi")
		var releases []func()
		occupy := func(client string) {
			releases = append(releases, must(s.userQueue.Acquire(t.Context(), client, userLimits.SlotsPerClient))(t))
		}
		occupy("user:flood")

		for range userLimits.QueuedPerClient {
			go func() {
				if release, err := s.userQueue.Acquire(t.Context(), "user:flood", 1); err == nil {
					release()
				}
			}()
		}

		synctest.Wait()
		began := time.Now()

		w := sendRequest(s, nil, flood, "GET", "/v1/nodes/w1")
		if w.Code != http.StatusTooManyRequests || w.Header().Get("Retry-After") == "" ||
			!strings.Contains(w.Body.String(), "requests waiting") {
			t.Errorf("request to a full queue: got %d %v %s, want 429", w.Code, w.Header(), w.Body)
		}

		for name, token := range map[string]string{"another client": other, "an admin": admin} {
			if w := sendRequest(s, nil, token, "GET", "/v1/nodes/w1"); w.Code != 200 {
				t.Errorf("%s: got %d %s, want 200", name, w.Code, w.Body)
			}
		}

		for i := 1; i < userLimits.Slots/userLimits.SlotsPerClient; i++ { // use all slots
			occupy(fmt.Sprint("user:", i))
		}

		node := state.Identity{Role: state.RoleNode, Name: "w1"}
		if code, body := call(s, node, "POST", "/v1/nodes/w1/wake", `{"services":[]}`); code != 204 {
			t.Errorf("report of a node: got %d %s, want 204", code, body)
		}

		if code, body := call(s, system, "GET", "/v1/nodes", ""); code != 200 {
			t.Errorf("request of a controller: got %d %s, want 200", code, body)
		}

		if w := sendRequest(s, nil, admin, "DELETE", "/v1/tokens/flood"); w.Code != 200 {
			t.Errorf("deletion by an admin: got %d %s, want 200", w.Code, w.Body)
		}

		if took := time.Since(began); took != 0 {
			t.Errorf("requests waited for %s, want none to wait", took)
		}

		want := flowcontrol.Stats{InUse: userLimits.Slots, Queued: userLimits.QueuedPerClient, Rejected: 1}
		if got := s.Stats(t.Context()).Requests; got != want {
			t.Errorf("load is %+v, want %+v", got, want)
		}

		for _, release := range releases {
			release()
		}

		synctest.Wait()

		if got := s.Stats(t.Context()).Requests; got.InUse != 0 || got.Queued != 0 {
			t.Errorf("load is %+v after the flood, want none", got)
		}
	})
}

// TestListsUseMoreSlots checks that the slots of a list depend on the size of earlier lists, and
// those of a page on its limit. A watch releases its slots when it starts to stream.
func TestListsUseMoreSlots(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		k := state.Configs
		slots := func(query string) int {
			r := must(http.NewRequest("GET", "/v1/configs?"+query, nil))(t)
			return s.slotsFor(&request{Request: r, Kind: k, Operation: "list"})
		}

		for i := range 600 {
			put(t, s, fmt.Sprint("/v1/namespaces/default/configs/c", i), `{"spec":{"data":{"a":"b"}}}`, 201)
		}

		if got := slots(""); got != 1 {
			t.Errorf("the first list uses %d slots, want 1", got)
		}

		if code, _ := call(s, system, "GET", "/v1/configs", ""); code != 200 {
			t.Fatalf("list of configs: got %d, want 200", code)
		}

		all := 1 + 600/objectsPerSlot
		for query, want := range map[string]int{
			"":                  all,
			"limit=100":         1,
			"limit=300":         2,
			"watch=true":        all,
			"watch=true&from=7": 1,
		} {
			if got := slots(query); got != want {
				t.Errorf("?%s uses %d slots, want %d", query, got, want)
			}
		}

		user := client.InProcess(s.InProcess(state.Identity{Role: state.RoleUser, Name: "ada"}))
		resp := must(user.Do(t.Context(), client.Request{Method: "GET", Path: "/v1/configs?watch=true"}))(t)
		defer resp.Body.Close()

		synctest.Wait()

		if got := s.adminQueue.Stats().InUse; got != 0 {
			t.Errorf("a watch uses %d slots, want 0", got)
		}
	})
}

func TestOpenWatchesOfACallerAreBounded(t *testing.T) {
	t.Parallel()

	c := startTLS(t, Config{})
	connect := func(name string) *client.Client {
		return c.client(t, must(createToken(c.Server, name, []api.Rule{rule("default", "apps", "read")}))(t), nil)
	}

	watch := func(ctx context.Context, cl *client.Client) error {
		ctx, cancel := context.WithCancel(ctx)
		t.Cleanup(cancel)

		resp, err := cl.Do(ctx, client.Request{Method: "GET", Path: "/v1/namespaces/default/apps?watch=true"})
		if err == nil {
			t.Cleanup(func() { resp.Body.Close() })
		}

		return err
	}

	greedy := connect("greedy")
	ctx, endWatches := context.WithCancel(t.Context())

	defer endWatches()

	open := 0

	for ; open < 1000 && c.Throttled() == ""; open++ {
		attempt, cancel := context.WithCancel(ctx)
		timer := time.AfterFunc(2*time.Second, cancel)
		_ = watch(attempt, greedy)

		timer.Stop()
	}

	if got := c.Throttled(); got != "user:greedy" || open < 250 {
		t.Errorf("after %d watches, the server names %q; want user:greedy after 250 to 1000", open, got)
	}

	for other, i := connect("other"), 0; i < 25; i++ {
		if err := watch(t.Context(), other); err != nil {
			t.Fatalf("another caller: %v", err)
		}
	}

	endWatches()
	testkit.EventuallyNoError(t, "the caller is served again", func() error { return watch(t.Context(), greedy) })
}
