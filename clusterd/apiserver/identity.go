package apiserver

import (
	"context"
	"crypto/tls"
	"net/http"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/wire"
)

// Identity is an authenticated caller.
type Identity = state.Identity

// The roles of callers.
const (
	RoleSystem = state.RoleSystem
	RoleServer = state.RoleServer
	RoleNode   = state.RoleNode
	RoleUser   = state.RoleUser
)

// authenticator identifies the callers of requests.
type authenticator struct {
	cache   *state.Cache
	peer    func(*tls.ConnectionState) (role, name string, ok bool) // see Config.Peer
	cluster api.MyCluster
}

type identityKey struct{}

// identify authenticates the caller of r. by.GetRights checks later whether the caller still has
// access; it is nil for controllers. After an error, by has the identity that the request claimed. If
// degraded, the last known state decides when the store does not respond in time.
func (a *authenticator) identify(r *http.Request, degraded bool) (by state.Caller, err error) {
	if id, ok := r.Context().Value(identityKey{}).(state.Identity); ok {
		by.Identity = id
		by.GetRights = a.memberRights(id, nil)
		if id.Role == state.RoleUser { // the operating system has authenticated users of the local socket
			by.Rights = api.AllRights()
		}

		return by, a.checkMember(r.Context(), by.GetRights)
	}

	if a.peer != nil && r.TLS != nil {
		role, name, ok := a.peer(r.TLS)
		if ok && (state.Role(role) == state.RoleNode || state.Role(role) == state.RoleServer) {
			by.Identity = state.Identity{Role: state.Role(role), Name: name}
			by.GetRights = a.memberRights(by.Identity, r.TLS)

			return by, a.checkMember(r.Context(), by.GetRights)
		}
	}

	scheme, bearer, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return by, api.Errorf(
			api.Unauthenticated,
			"no token: send the header Authorization: Bearer ct_<id>_<secret>, or use a client certificate (the CLI reads CLUSTERD_TOKEN)",
		)
	}

	user, err := pki.ParseUserToken(strings.TrimSpace(bearer))
	if err != nil {
		return by, api.Errorf(api.Unauthenticated, "%s", err)
	}

	by.Identity = state.Identity{Role: state.RoleUser, Name: user.ID}
	by.GetRights = func(snap *state.Snapshot) (api.Rights, error) { return a.tokenRights(snap, user) }

	ctx := r.Context()
	if degraded {
		timeoutCtx, cancel := context.WithTimeout(ctx, degradedTimeout)
		defer cancel()
		ctx = timeoutCtx
	}

	snap, err := a.cache.Latest(ctx) // the newest state, so that a revoked token is rejected at once
	if last := a.cache.Current(); err != nil && degraded && last != nil {
		snap = last
		err = nil
	}

	if err != nil {
		return by, err
	}

	by.Rights, err = by.GetRights(snap)

	return by, err
}

// checkMember rejects nodes and servers that were deleted. Their certificates remain valid, and
// another machine may have joined with the same name.
func (a *authenticator) checkMember(ctx context.Context, getRights state.GetRights) error {
	if getRights == nil {
		return nil
	}

	if snap := a.cache.Current(); snap != nil {
		if _, err := getRights(snap); err == nil {
			return nil
		}
	}

	snap, err := a.cache.Latest(ctx) // it may have just joined through another server
	if err != nil {
		return err
	}

	_, err = getRights(snap)

	return err
}

// maxJoinTime is the longest time between the creation of a certificate and of its node or server.
// A certificate that is older than this belongs to a previous machine with the same name.
const maxJoinTime = state.WriteTimeout + 10*time.Second

// memberRights returns a function that fails if the node or server was deleted, or if its certificate
// has expired during the connection. It returns nil for other roles.
func (a *authenticator) memberRights(id state.Identity, conn *tls.ConnectionState) state.GetRights {
	plural, ok := map[state.Role]string{state.RoleNode: "nodes", state.RoleServer: "servers"}[id.Role]
	if !ok {
		return nil
	}

	return func(snap *state.Snapshot) (api.Rights, error) {
		o := snap.Get(state.Kinds[plural].Key("", id.Name))
		switch {
		case o == nil,
			conn != nil && len(conn.PeerCertificates) > 0 &&
				pki.IssuedAt(conn.PeerCertificates[0]).Before(o.Meta.CreatedAt.Add(-maxJoinTime)):
			return nil, api.Errorf(api.Unauthenticated, "%s %s was deleted: join it again with a new token",
				id.Role, id.Name)
		case isCertificateExpired(conn):
			return nil, api.Errorf(api.Unready,
				"the certificate of %s expired during this connection: reconnect with the renewed certificate", id)
		}

		return nil, nil
	}
}

// isCertificateExpired reports whether the client certificate has expired since the connection began.
func isCertificateExpired(conn *tls.ConnectionState) bool {
	return conn != nil && len(conn.PeerCertificates) > 0 && time.Now().After(conn.PeerCertificates[0].NotAfter)
}

// tokenRights returns the permissions of a user's token, or why the token is not accepted.
func (a *authenticator) tokenRights(snap *state.Snapshot, user pki.UserToken) (api.Rights, error) {
	t := a.token(snap, user.ID)
	// Compare the hash even if the token does not exist, so that the response time does not reveal it.
	match := pki.HashMatches(t.Spec.Hash, user.Secret)
	switch {
	case !match:
		return nil, api.Errorf(api.Unauthenticated,
			"the token is not valid: it was revoked, mistyped, or belongs to another cluster")
	case auth.IsExpired(t, time.Now()):
		return nil, api.Errorf(api.Unauthenticated, "the token expired on %s: ask for a new one",
			t.Spec.ExpiresAt.UTC().Format(time.RFC3339))
	case t.Spec.Joins():
		return nil, api.Errorf(api.Unauthenticated,
			"this is a join token, which gives no access to the API: use a user token")
	}

	return auth.TokenRights(t.Spec, snap.Get)
}

// token returns the token with this ID, or an empty one if it does not exist.
func (a *authenticator) token(snap *state.Snapshot, id string) *api.Token {
	var t api.Token
	if o := snap.Get(state.Tokens.Key("", id)); o != nil {
		if wire.Unmarshal(o.Body, &t) != nil {
			return &api.Token{}
		}
	}

	return &t
}
