//go:build linux

package supervisor

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// After a power failure, a server may consider the machine alive for a moment, so the
// join is retried. Other refusals are final.
func TestJoinRetriesNameConflict(t *testing.T) {
	ca, err := pki.NewCA("test")
	if err != nil {
		t.Fatal(err)
	}

	id, err := ca.NewIdentity(pki.ID{Role: pki.Server, Name: "s1"}, "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}

	asked := 0
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		asked++
		if asked == 1 {
			w.WriteHeader(http.StatusConflict)
			return
		}

		w.WriteHeader(http.StatusUnauthorized)
	}))
	srv.TLS = id.ServerTLS()
	srv.StartTLS()
	defer srv.Close()
	s := settings{Name: "w1", server: srv.Listener.Addr().String()}

	_, err = s.requestJoin(t.Context(), pki.NewJoinToken(ca.Pin()), hclog.NewNullLogger())
	if no, ok := errors.AsType[*pki.RejectedError](err); !ok || no.Status != http.StatusUnauthorized || asked != 2 {
		t.Errorf("asked %d times: %v", asked, err)
	}
}

// A node that was deleted joins again if it has a new token. It does not join again with
// the old token, or because no server answers.
func TestDeletedNodeJoinsAgain(t *testing.T) {
	ca, err := pki.NewCA("test")
	if err != nil {
		t.Fatal(err)
	}

	server, err := ca.NewIdentity(pki.ID{Role: pki.Server, Name: "s1"}, "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}

	node, err := ca.NewIdentity(pki.ID{Role: pki.Node, Name: "w1"})
	if err != nil {
		t.Fatal(err)
	}

	code := api.Unauthenticated
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(int(code))
		_ = json.NewEncoder(w).Encode(api.Errorf(code, "node w1 was deleted"))
	}))
	srv.TLS = server.ServerTLS()
	srv.StartTLS()
	defer srv.Close()
	used := pki.NewJoinToken(ca.Pin())
	given := pki.NewJoinToken(ca.Pin())

	s := settings{Name: "w1", DataDir: t.TempDir(), token: given.Reveal()}
	if err := node.Save(s.identityDir()); err != nil {
		t.Fatal(err)
	}

	err = s.saveMembership(membership{Name: "w1", Servers: []string{srv.Listener.Addr().String()}, Token: used.ID})
	if err != nil {
		t.Fatal(err)
	}

	log := hclog.NewNullLogger()
	if !s.mustJoinAgain(t.Context(), log) {
		t.Error("it was deleted, has a new token, and does not join with that")
	}

	s.token = used.Reveal()
	if s.mustJoinAgain(t.Context(), log) {
		t.Error("it would join again with its previous token")
	}

	s.token = given.Reveal()
	code = api.Unready

	if s.mustJoinAgain(t.Context(), log) {
		t.Error("no server answers, and it takes itself for deleted")
	}
}
