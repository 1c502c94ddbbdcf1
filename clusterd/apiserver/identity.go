package apiserver

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/logins"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/membership"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/oidc/loginrules"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// Identity is an authenticated caller.
type Identity = state.Identity

// The roles of callers.
const (
	RoleSystem = state.RoleSystem
	RoleNode   = state.RoleNode
	RoleUser   = state.RoleUser
)

// authenticator identifies the callers of requests.
type authenticator struct {
	cache   *state.Cache
	peer    func(*tls.ConnectionState) (role, name string, ok bool) // see Config.Peer
	cluster api.MyCluster
	logins  *logins.Handler
}

// identityKey is the context key under which Server.InProcess passes a caller that needs no credentials.
type identityKey struct{}

// identify authenticates the caller of r. by.GetRights checks later whether the caller still has
// access; it is nil for controllers. After an error, by has the identity that the request claimed.
// readState returns the state in which a token is looked up.
func (a *authenticator) identify(r *http.Request, readState stateReader) (by state.Caller, err error) {
	if id, ok := r.Context().Value(identityKey{}).(state.Identity); ok {
		by.Identity = id
		by.GetRights = a.memberRights(id, nil)
		if id.Role == state.RoleUser { // the operating system has authenticated users of the local socket
			by.Rights = api.AllRights()
		}

		return by, a.checkMember(r.Context(), by.GetRights)
	}

	if id, ok := a.identifyPeer(r.TLS); ok {
		by.Identity = id
		by.GetRights = a.memberRights(id, r.TLS)

		return by, a.checkMember(r.Context(), by.GetRights)
	}

	return a.identifyUser(r, readState)
}

// identifyPeer returns the node or server that the client certificate of a connection names.
func (a *authenticator) identifyPeer(conn *tls.ConnectionState) (id state.Identity, ok bool) {
	if a.peer == nil || conn == nil {
		return id, false
	}

	role, name, isVerified := a.peer(conn)
	id = state.Identity{Role: state.Role(role), Name: name}

	return id, isVerified && memberKinds[id.Role] != nil
}

// identifyUser authenticates the bearer token of r.
func (a *authenticator) identifyUser(r *http.Request, readState stateReader) (by state.Caller, err error) {
	scheme, bearer, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return by, api.Errorf(api.Unauthenticated,
			"no token: send the header Authorization: Bearer ct_<id>_<secret>, "+
				"or use a client certificate (the CLI reads CLUSTERD_TOKEN)")
	}

	bearer = strings.TrimSpace(bearer)
	if strings.HasPrefix(bearer, jwtPrefix) {
		return a.identifyPod(r, bearer, readState)
	}

	user, err := pki.ParseUserToken(bearer)
	if err != nil {
		return by, api.Errorf(api.Unauthenticated, "%s", err)
	}

	by.Identity = state.Identity{Role: state.RoleUser, Name: user.ID}
	by.Token = user.ID
	by.GetRights = func(snap *state.Snapshot) (api.Rights, error) {
		rights, _, err := a.checkToken(snap, user)
		return rights, err
	}

	snap, err := readState(r.Context())
	if err != nil {
		return by, err
	}

	by.Rights, by.Login, err = a.checkToken(snap, user)
	if by.Login != nil {
		by.Name = by.Login.Spec.Login.User
	}

	return by, err
}

// jwtPrefix is the beginning of a JSON object in base64, and so that of a JWT.
const jwtPrefix = "eyJ"

// identifyPod authenticates the identity token of a pod, for programs such as Prometheus that cannot log in.
// They may only read: what a caller writes, such as another token, must be tied to the token of a login.
func (a *authenticator) identifyPod(r *http.Request, token string, readState stateReader) (by state.Caller, err error) {
	if r.Method != http.MethodGet {
		return by, api.Errorf(api.Unauthenticated, "a JWT as the bearer token works only for GET requests of pods: "+
			"log in with it, by setting CLUSTERD_LOGIN and CLUSTERD_LOGIN_TOKEN_FILE")
	}

	snap, err := readState(r.Context())
	if err != nil {
		return by, err
	}

	by.Name, by.Rights, err = a.logins.IdentifyPod(snap, token)
	if err != nil {
		return by, err
	}

	by.Role = state.RoleUser
	by.GetRights = func(snap *state.Snapshot) (api.Rights, error) {
		_, rights, err := a.logins.IdentifyPod(snap, token)
		return rights, err
	}

	return by, nil
}

// stateReader returns a snapshot of the cluster.
type stateReader func(context.Context) (*state.Snapshot, error)

// readLatestOrLast returns the newest state, or the last known one if the store does not respond in time.
func (a *authenticator) readLatestOrLast(ctx context.Context) (*state.Snapshot, error) {
	ctx, cancel := context.WithTimeout(ctx, degradedTimeout)
	defer cancel()

	snap, err := a.cache.Latest(ctx)
	if last := a.cache.Current(); err != nil && last != nil {
		return last, nil
	}

	return snap, err
}

// checkMember rejects nodes and servers that were deleted. Their certificates remain valid, and
// another machine may have joined with the same name.
func (a *authenticator) checkMember(ctx context.Context, getRights state.GetRights) error {
	if getRights == nil {
		return nil
	}

	// The cache is enough to accept a member, which spares most requests of nodes a read of the store.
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

// memberKinds has the roles that authenticate with a certificate, and the kinds that register them.
var memberKinds = map[state.Role]*state.Kind{state.RoleNode: state.Nodes, state.RoleServer: state.Servers}

// memberRights returns a function that fails if the node or server was deleted, or if its certificate
// was replaced or has expired during the connection. It returns nil for other roles.
// The function never returns any rights, because those of members (nodes and servers) are fixed in package auth.
func (a *authenticator) memberRights(id state.Identity, conn *tls.ConnectionState) state.GetRights {
	kind := memberKinds[id.Role]
	if kind == nil {
		return nil
	}

	var credential pki.Credential
	if certificate := clientCertificate(conn); certificate != nil {
		credential = pki.ReadCredential(certificate)
	}

	return func(snap *state.Snapshot) (api.Rights, error) {
		member := snap.Get(kind.Key("", id.Name))

		hasKey, err := membership.CheckCredential(snap, credential)
		if err != nil {
			return nil, err
		}

		// The age of the certificate is only the fallback for servers, and for nodes without a stored key.
		isOlder := member != nil && !hasKey && isCertificateOlder(conn, member)

		switch {
		case member == nil || isOlder:
			return nil, api.Errorf(api.Unauthenticated, "%s %s was deleted: join it again with a new token",
				id.Role, id.Name)
		case isCertificateExpired(conn):
			// The code Unready makes the member retry. A node takes Unauthenticated to mean that it was deleted.
			return nil, api.Errorf(api.Unready,
				"the certificate of %s expired during this connection: reconnect with the renewed certificate", id)
		}

		return nil, nil
	}
}

// isCertificateOlder reports whether the client certificate belongs to a previous machine with the
// name of member. It is for members whose key the cluster does not store.
func isCertificateOlder(conn *tls.ConnectionState, member *state.Object) bool {
	certificate := clientCertificate(conn)
	return certificate != nil && pki.IssuedAt(certificate).Before(member.Meta.CreatedAt.Add(-maxJoinTime))
}

// isCertificateExpired reports whether the client certificate has expired since the connection began.
func isCertificateExpired(conn *tls.ConnectionState) bool {
	certificate := clientCertificate(conn)
	return certificate != nil && time.Now().After(certificate.NotAfter)
}

// clientCertificate returns the certificate of the client, or nil. conn is nil without TLS.
func clientCertificate(conn *tls.ConnectionState) *x509.Certificate {
	if conn == nil || len(conn.PeerCertificates) == 0 {
		return nil
	}

	return conn.PeerCertificates[0]
}

// checkToken returns the permissions of a user's token, or why the token is not accepted. ofLogin is the token that a
// login (single sign-on) has issued: this one, or the parent with which it was created. ofLogin is nil if no login is
// involved, and is also set for a login that has ended.
func (a *authenticator) checkToken(
	snap *state.Snapshot, user pki.UserToken,
) (rights api.Rights, ofLogin *api.Token, err error) {
	t := a.findToken(snap, user.ID)

	// Compare the hash even if the token does not exist, so that the response time does not reveal it.
	if !pki.HashMatches(t.Spec.Hash, user.Secret) {
		return nil, nil, api.Errorf(api.Unauthenticated,
			"the token is not valid: it was revoked, mistyped, or belongs to another cluster")
	}

	if ofLogin, err = a.checkLogin(snap, t); err != nil {
		return nil, ofLogin, err
	}

	switch {
	case auth.IsExpired(t, api.Now()):
		return nil, ofLogin, api.Errorf(api.Unauthenticated, "the token expired on %s: ask for a new one",
			t.Spec.ExpiresAt.UTC().Format(time.RFC3339))
	case t.Spec.Joins():
		return nil, nil, api.Errorf(api.Unauthenticated,
			"this is a join token, which gives no access to the API: use a user token")
	}

	return auth.TokenRights(t.Spec, snap.Get), ofLogin, nil
}

// checkLogin returns the token of the login that t depends on, or nil, and an error if that has ended.
func (a *authenticator) checkLogin(snap *state.Snapshot, t *api.Token) (*api.Token, error) {
	if parent := t.Effective.Parent; parent != "" {
		if t = a.findToken(snap, parent); t.Spec.Login == nil {
			return nil, api.Errorf(api.Unauthenticated, "the token has ended with the login of its author")
		}
	}

	session := t.Spec.Login
	if session == nil {
		return nil, nil
	}

	login := state.View[*api.Login](snap.Get(state.Logins.Key("", session.Name)))

	switch {
	case auth.IsExpired(t, api.Now()):
		return t, api.Errorf(api.Unauthenticated, "the login of %s expired on %s: run clusterd login",
			session.User, t.Spec.ExpiresAt.UTC().Format(time.RFC3339))
	case !loginrules.IsGrantedBy(t.Spec, login):
		return t, api.Errorf(api.Unauthenticated,
			"login %s was changed or deleted, and no longer grants this token: run clusterd login", session.Name)
	}

	return t, a.logins.CheckPod(snap, session)
}

// findToken returns the token with this ID. For a missing or unreadable one it returns an empty token, which matches no
// secret and has no login, so that the request is rejected.
func (a *authenticator) findToken(snap *state.Snapshot, id string) *api.Token {
	token := state.View[*api.Token](snap.Get(state.Tokens.Key("", id)))
	if token == nil {
		return &api.Token{}
	}

	return token
}
