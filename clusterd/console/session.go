package console

import (
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"

	"github.com/gorilla/websocket"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// session is the login of the user's browser. It has two halves, because neither is enough: pages on
// other ports of this machine receive the cookie, and scripts can read the key. It ends with the
// process.
type session struct {
	cookieName string
	cookie     string
	key        string

	mu    sync.Mutex
	codes map[string]bool // codes of links that nobody has opened yet
}

const (
	keyHeader = "Clusterd-Console"
	// A browser cannot set headers of a WebSocket, so the key is in the name of a protocol.
	keyProtocol  = "key."
	feedProtocol = "clusterd-console"
)

// newSession returns a session for the console at host:port. The name of the cookie contains the port,
// because browsers send a cookie to all ports of a host, and each cluster can have a console.
func newSession(host string) *session {
	_, port, _ := strings.Cut(host, ":")

	return &session{
		cookieName: "clusterd-console-" + port,
		cookie:     rand.Text(),
		key:        rand.Text(),
		codes:      map[string]bool{},
	}
}

// newCode returns a code with which a browser can log in once.
func (s *session) newCode() string {
	s.mu.Lock()
	defer s.mu.Unlock()

	code := rand.Text()
	s.codes[code] = true

	return code
}

// redeemCode invalidates a code, and reports whether it was valid.
func (s *session) redeemCode(code string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	isValid := s.codes[code]
	delete(s.codes, code)

	return isValid
}

// serveLogin exchanges the code of a link for the two halves of the session.
func (s *session) serveLogin(w http.ResponseWriter, r *http.Request) {
	// Anyone can send this request, so its size is limited. A code has 26 characters.
	code, err := io.ReadAll(io.LimitReader(r.Body, 100))
	if err != nil {
		respondError(w, err)
		return
	}

	// Before the code is redeemed, so that another user of this machine cannot use it up.
	if isForeignUser(r.RemoteAddr, r.Host) {
		respondError(w, api.Errorf(api.Denied, "clusterd ui runs as another user: run it yourself"))
		return
	}

	isValid := s.redeemCode(string(code))

	if !isValid {
		respondError(w, api.Errorf(api.Denied, "this link was already used: run clusterd ui again"))
		return
	}

	http.SetCookie(w, &http.Cookie{
		Name:     s.cookieName,
		Value:    s.cookie,
		Path:     "/",
		HttpOnly: true,
		SameSite: http.SameSiteStrictMode,
	})
	respond(w, map[string]string{"key": s.key})
}

// includes reports whether a request has both halves of the session.
func (s *session) includes(r *http.Request) bool {
	key := r.Header.Get(keyHeader)
	for _, protocol := range websocket.Subprotocols(r) {
		if k, ok := strings.CutPrefix(protocol, keyProtocol); ok {
			key = k
		}
	}

	cookie, err := r.Cookie(s.cookieName)

	return err == nil && isEqual(cookie.Value, s.cookie) && isEqual(key, s.key)
}

func isEqual(a, b string) bool { return subtle.ConstantTimeCompare([]byte(a), []byte(b)) == 1 }

func (c *Console) requireSession(next http.HandlerFunc) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !c.session.includes(r) {
			respondError(w, api.Errorf(api.Unauthenticated, "not logged in: open the link that clusterd ui prints"))
			return
		}

		next(w, r)
	})
}

func respond(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	_ = json.NewEncoder(w).Encode(v) // it fails only if the browser has gone away
}

// toAPIError returns an error of the API. Other errors are those of the request.
func toAPIError(err error) *api.Error {
	if e, ok := errors.AsType[*api.Error](err); ok {
		return e
	}

	return api.Errorf(api.BadRequest, "%s", err)
}

func respondError(w http.ResponseWriter, err error) {
	e := toAPIError(err)

	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(int(e.Code))
	_ = json.NewEncoder(w).Encode(e) // it fails only if the browser has gone away
}
