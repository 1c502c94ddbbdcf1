package apiserver

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// requestStale sends a request that allows a stale response. stale is nil if the response is not.
func requestStale(t *testing.T, h http.Handler, token, method, path string) (code int, stale *api.Stale) {
	t.Helper()

	r := httptest.NewRequest(method, path, nil)
	r.Header.Set(api.HeaderAllowStale, "true")
	r.Header.Set("Authorization", "Bearer "+token)

	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)

	if header := w.Header().Get(api.HeaderStale); header != "" {
		mustSucceed(t, json.Unmarshal([]byte(header), &stale))
	}

	return w.Code, stale
}

// TestLastKnownState checks who gets the last known state, from a server that has lost its majority and from
// one that has started without it.
func TestLastKnownState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const apps = "/v1/namespaces/default/apps"

		st := &stalledStore{Store: store.NewMemory()}
		cfg := Config{
			Name:        "s1",
			Store:       st,
			IsReachable: func(_ context.Context, address string) bool { return address == "s2:7443" },
		}

		s, stop := run(t, cfg)
		defer s.Close()
		defer stop()

		ctx := t.Context()
		c := client.InProcess(s.InProcess(system))
		must(client.Of(c, api.Apps).Create(ctx, newApp("web")))(t)
		makeNode(t, c, "w1", "1", "1Gi")

		for _, name := range []string{"s1", "s2", "s3", "s4", "s5"} {
			server := &api.Server{Meta: api.Meta{Name: name}, Spec: api.ServerSpec{Address: name + ":7443"}}
			must(client.Of(c, api.Servers).Put(ctx, server))(t)
		}

		role := `{"spec":{"rules":{"see":{"kinds":["apps"],"verbs":["read"],"namespaces":["default"]}}}}`
		put(t, s, "/v1/roles/team", role, http.StatusCreated)

		newToken := func(roles ...string) string {
			user := pki.NewUserToken()
			token := newUserToken(user.ID, user.Hash())
			token.Spec.Roles = roles
			must(client.Of(c, api.Tokens).Create(ctx, token))(t)

			return user.Reveal()
		}
		admin := newToken(api.RoleAdmin)
		team := newToken("team")

		if code, stale := requestStale(t, s, admin, "GET", apps); code != http.StatusOK || stale != nil {
			t.Errorf("with a majority: got %d and %v, want a current response", code, stale)
		}

		restarted := must(NewLastKnownHandler(cfg, must(st.List(ctx, store.Range{Prefix: state.Root}))(t)))(t)

		st.isStalled.Store(true)
		time.Sleep(10 * time.Minute)

		for name, h := range map[string]http.Handler{"running": s, "restarted": restarted} {
			code, stale := requestStale(t, h, admin, "GET", apps+"/web")
			if code != http.StatusOK || stale == nil || stale.AgeSeconds/60 != 10 ||
				!slices.Equal(stale.Missing, []string{"s3", "s4", "s5"}) {
				t.Errorf("%s: got %d and %v, want a state of 10 minutes ago without s3 to s5", name, code, stale)
			}

			code, stale = requestStale(t, h, team, "GET", apps+"/web/why")
			if code != http.StatusForbidden || stale == nil {
				t.Errorf("%s: a team got %d and %v, want a denial", name, code, stale)
			}

			for _, token := range []string{admin, team} {
				r := httptest.NewRequest("GET", "/v1/status?namespace=default", nil)
				r.Header.Set(api.HeaderAllowStale, "true")
				r.Header.Set("Authorization", "Bearer "+token)

				w := httptest.NewRecorder()
				h.ServeHTTP(w, r)

				var status api.ClusterStatus
				mustSucceed(t, json.Unmarshal(w.Body.Bytes(), &status))

				if len(status.Problems) == 0 || !strings.HasSuffix(status.Problems[0].Message, "servers: s3, s4, s5") {
					t.Errorf("%s: got %s, want the missing servers as the first problem", name, w.Body)
				}
			}

			for _, refused := range []struct{ token, method, path string }{
				{pki.NewUserToken().Reveal(), "GET", apps},
				{admin, "GET", apps + "?watch=true"},
				{admin, "GET", "/v1/namespaces/default/pods/web/logs"},
				{admin, "DELETE", apps + "/web"},
			} {
				code, stale := requestStale(t, h, refused.token, refused.method, refused.path)
				if code != http.StatusServiceUnavailable || stale != nil {
					t.Errorf("%s: %s %s: got %d and %v, want 503", name, refused.method, refused.path, code, stale)
				}
			}
		}

		if w := sendRequest(s, nil, admin, "GET", apps); w.Code != http.StatusServiceUnavailable {
			t.Errorf("without the header: got %d, want 503", w.Code)
		}

		for _, machine := range []state.Identity{system, {Role: state.RoleNode, Name: "w1"}} {
			if code, _ := requestStale(
				t,
				s.InProcess(machine),
				"",
				"GET",
				"/v1/nodes",
			); code != http.StatusServiceUnavailable {
				t.Errorf("%s: got %d, want 503", machine, code)
			}
		}

		st.isStalled.Store(false)
		time.Sleep(time.Minute)

		if code, stale := requestStale(t, s, admin, "GET", apps); code != http.StatusOK || stale != nil {
			t.Errorf("with the majority back: got %d and %v, want a current response", code, stale)
		}
	})
}
