package pki

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
)

// TestRedirectIsNotFollowed checks that Join does not send the secret to the target of a
// redirect.
func TestRedirectIsNotFollowed(t *testing.T) {
	ca, err := NewCA("test")
	if err != nil {
		t.Fatal(err)
	}

	id, err := ca.NewIdentity(ID{Server, "s1"}, "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}

	followed := false
	plain := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { followed = true }))
	defer plain.Close()
	srv := httptest.NewUnstartedServer(http.RedirectHandler(plain.URL, http.StatusTemporaryRedirect))
	srv.TLS = id.ServerTLS()
	srv.StartTLS()
	defer srv.Close()

	_, err = Join(t.Context(), srv.Listener.Addr().String(), NewJoinToken(ca.Pin()), JoinRequest{Name: "w1"})
	if r, ok := errors.AsType[*RejectedError](err); !ok || r.Status != 307 || followed {
		t.Errorf("got %v and followed = %t, want status 307 and false", err, followed)
	}
}
