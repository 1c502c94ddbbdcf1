package apiserver

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/changes"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const sessionPods = "/v1/namespaces/default/pods/"

// makeSessionPods creates the pods web and db on a connected node.
func makeSessionPods(t *testing.T, s *Server, c *client.Client) {
	s.nodes.Tunnels = &fakeTunnels{nodes: map[string]*http.Client{"w1": {Transport: failingAgent{}}}}
	makeNode(t, c, "w1", "1", "1Gi")

	for _, name := range []string{"web", "db"} {
		makePod(t, c, name, "10m", "16Mi")
		bindPod(t, c, name, "w1")
	}
}

func TestSessionsAreRecordedWithoutArguments(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		auditor := &testAuditor{}
		s.cfg.Audit = auditor
		makeSessionPods(t, s, c)

		const tar = "POST exec?command=tar&command=-"

		for _, tc := range []struct{ request, verb, details string }{
			{"POST exec?command=psql&command=hunter2&container=main", "exec", `,"container":"main","command":"psql"`},
			{"POST exec?command=PGPASSWORD%3Dhunter2&command=psql", "exec", ``},
			{"POST exec?command=mysql+-phunter2", "exec", `,"command":"mysql"`},
			{"POST exec?command=sh&dry_run=true", "", ""},
			{"POST debug?command=sh&image=busybox:1", "debug", `,"command":"sh","image":"busybox:1"`},
			{tar + "cf&command=-&command=-C&command=/etc&command=--&command=a", "copy_from", `,"path":"/etc/a"`},
			{tar + "xmof&command=-&command=-C&command=/%ff", "copy_to", `,"path":"/?"`},
			{tar + "xmof&command=-&command=-C&command=/&command=--to-command=hunter2", "exec", `,"command":"tar"`},
			{"POST connect?port=5432", "connect", `,"port":"5432"`},
			{"GET proxy/80/hunter2?container=hunter2", "connect", `,"port":"80"`},
			{"GET logs", "", ""},
		} {
			time.Sleep(time.Minute)

			method, path, _ := strings.Cut(tc.request, " ")
			for range 3 {
				call(s, ann, method, sessionPods+"db/"+path, "")
			}

			want := ""
			if tc.verb != "" {
				want = fmt.Sprintf(`%s pod/default/db by user:ann {"pod":"db"%s}`, tc.verb, tc.details)
			}

			if lines, _ := listChanges(t, s, "", "?since=30s"); strings.Join(lines, "\n") != want {
				t.Errorf("%s: got %q, want %q", tc.request, lines, want)
			}
		}

		if _, whole := auditor.take(); strings.Contains(whole, "hunter2") {
			t.Errorf("the audit log has an argument:\n%s", whole)
		}

		stranger := must(createToken(s, "stranger", []api.Rule{rule("shop", "*", "read exec")}))(t)
		if w := (attempt{method: "POST", path: sessionPods + "web/exec?command=sh"}).send(s, stranger); w.Code != 403 {
			t.Errorf("exec in another namespace: got %d, want 403", w.Code)
		}

		for token, query := range map[string]string{stranger: "", "": "?name=web"} {
			if lines, _ := listChanges(t, s, token, query); len(lines) > 0 {
				t.Errorf("got %q, want neither a session of another namespace nor a denied one", lines)
			}
		}
	})
}

// TestFloodOfSessions checks that a flood costs few writes, and hides neither a change, nor the session of another
// user, nor the next workload that its user enters.
func TestFloodOfSessions(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeSessionPods(t, s, c)
		call(s, ann, "PUT", "/v1/namespaces/default/configs/a", `{"spec":{"data":{"a":"1"}}}`)
		call(s, state.Identity{Role: state.RoleUser, Name: "bob"}, "POST", sessionPods+"db/connect?port=1", "")
		time.Sleep(time.Second)

		for port := range 300 {
			call(s, ann, "POST", fmt.Sprint(sessionPods, "web/connect?port=", port), "")
		}

		time.Sleep(time.Second)
		call(s, ann, "POST", sessionPods+"db/exec?command=sh", "")

		const details, coarse, earlier = 100, 2, 2

		lines, _ := listChanges(t, s, "", "?limit=1000")
		if len(lines) != details+coarse+earlier || lines[0] != "exec pod/default/db by user:ann {}" {
			t.Errorf("got %d records, want %d with the shell first: %q", len(lines), details+coarse+earlier, lines)
		}

		trimmer := changes.NewLog(s.changes.Config)
		trimmer.MaxBytes = 8 << 10

		ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
		defer cancel()

		trimmer.Run(ctx)
		call(s, ann, "POST", sessionPods+"db/exec?command=sh", "")

		lines, _ = listChanges(t, s, "", "")
		hasBob := slices.ContainsFunc(lines, func(line string) bool { return strings.Contains(line, "user:bob") })

		if len(lines) > 15 || !hasBob || !strings.Contains(lines[0], `"command":"sh"`) {
			t.Errorf("got %q, want few records, with the tunnel of bob and the details of the last shell", lines)
		}

		lines, _ = listChanges(t, s, "", "?sessions=false&limit=1")
		if want := []string{"create config/default/a by user:ann"}; !slices.Equal(lines, want) {
			t.Errorf("without sessions: got %q, want %q", lines, want)
		}

		synctest.Wait()

		if at := must(s.store.Revision(t.Context()))(t); s.cache.Revision() != at {
			t.Errorf("the cache is at revision %d, and the store at %d", s.cache.Revision(), at)
		}
	})
}

func TestLeftoversOfToken(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const web = "/v1/namespaces/default/apps/web"

		makeNode(t, c, "w1", "1", "1Gi")
		put(t, s, web, `{"spec":{"image":"a:1"}}`, 201)

		leaver := bearer{t, s, createTokenWithRoles(t, s, "dev", "admin")}
		other := bearer{t, s, createTokenWithRoles(t, s, "dev-2", "admin")}
		token := `{"spec":{"roles":["admin"],"hash":"` + strings.Repeat("0", 64) + `"%s}}`
		expiry := `,"expires_at":"` + api.Now().Add(time.Second).Format(time.RFC3339) + `"`

		leaver.want("POST "+web+"/one-off", `{"args":["x"],"detach":true}`, 200, "")

		pods, _, err := client.Of(c, api.Pods).List(t.Context(), "default", nil)
		if err != nil {
			t.Fatal(err)
		}

		pod := pods[0].Meta.Name
		bindPod(t, c, pod, "w1")

		leaver.want("PUT /v1/tokens/spare", fmt.Sprintf(token, ""), 201, "")
		leaver.want("PUT /v1/namespaces/default/jobs/own", `{"spec":{"image":"a:1"}}`, 201, "")

		// These end by themselves, belong to Terraform, or are of another user.
		leaver.want("POST "+web+"/one-off", `{"args":["x"]}`, 200, "")
		leaver.want("PUT /v1/tokens/brief", fmt.Sprintf(token, expiry), 201, "")
		call(s, state.Identity{Role: state.RoleUser, Name: "dev"}, "PUT", "/v1/namespaces/default/jobs/declared",
			`{"spec":{"image":"a:1"}}`, api.HeaderLocation, "0a1b2c")
		other.want("POST "+web+"/one-off", `{"args":["x"],"detach":true}`, 200, "")
		time.Sleep(time.Minute)

		var got []string
		for _, item := range must(c.ListLeftovers(t.Context(), "dev"))(t).Items {
			got = append(got, item.Object.String())
		}

		if want := []string{"pod/default/" + pod, "token/spare", "job/default/own"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}

		keeper := bearer{t, s, must(createToken(s, "keeper", []api.Rule{rule("", "tokens", "read")}))(t)}
		keeper.want("GET /v1/tokens/dev/leftovers", "", 200, `delete token spare"}],"hidden":2}`)
	})
}
