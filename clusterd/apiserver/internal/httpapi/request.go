// Package httpapi reads requests and writes responses for the handlers of the API.
package httpapi

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// Request is an authenticated request.
type Request struct {
	*http.Request
	Kind       *state.Kind // kind of the route; nil if the route has several or none
	Operation  string      // operation of the route, such as "list"; empty for special routes
	Permission api.Verb    // permission that the route requires
	Routine    bool        // nodes send such requests all the time
	Sensitive  bool        // a read that is in the audit log, although its permission is only read
	IsDryRun   bool        // dry_run is true, and the route supports it
	By         state.Caller
	Credential string // credential of the request if it differs from the identity, such as "token:" and an ID

	// LastKnown is the state that the request reads instead of the latest one, or nil. It is set only
	// for a user who has asked for it.
	LastKnown *state.Snapshot
	Stale     api.Stale // why the request reads LastKnown

	AuditedActions []AuditedAction // for the audit log; empty if route and path describe the action
	AuditedCommand string          // program of a one-off command, for the audit log
	AuditedImage   string          // image of a debug container, for the audit log
	Audited        bool            // the request is already in the audit log

	// Acquire waits for the slots of flow control, and sets Release. Both are nil if the request needs none.
	Acquire func() error
	Release func()

	writer *BoundedWriter
}

// AuditedAction is an action of a request in the audit log.
type AuditedAction struct {
	Verb api.Verb
	Ref  api.Ref
}

// AddAuditedAction adds an action to the audit log. Handlers call it if the path does not contain
// the object.
func (r *Request) AddAuditedAction(verb api.Verb, ref api.Ref) {
	r.AuditedActions = append(r.AuditedActions, AuditedAction{verb, ref})
}

// Ref returns the reference of the object in the path.
func (r *Request) Ref() api.Ref { return r.Kind.Ref(r.PathValue("namespace"), r.PathValue("name")) }

// Key returns the store key of the object in the path. For an impossible name it returns the same
// error as for an object that does not exist.
func (r *Request) Key() (string, error) {
	ref := r.Ref()

	hasBadNamespace := r.Kind.Namespaced() && !IsPlausibleName(ref.Namespace)
	if hasBadNamespace || !IsPlausibleName(ref.Name) {
		return "", state.NotFound(ref)
	}

	return r.Kind.Key(ref.Namespace, ref.Name), nil
}

// IsPlausibleName reports whether a name from a path or body can be part of a store key. Other
// names could select the keys of other objects.
func IsPlausibleName(name string) bool {
	const maxLength = 253

	if name == "" || len(name) > maxLength || name[0] == '.' {
		return false
	}

	return !strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r == '/' || r == 0x7f })
}

// RemoteAddress returns the IP address of the client. It is invalid for clients without one.
func (r *Request) RemoteAddress() netip.Addr {
	remote, _ := netip.ParseAddrPort(r.RemoteAddr)
	return remote.Addr().Unmap().WithZone("")
}

// RemoteHost returns the name under which a client without credentials is limited. Clients without an address
// share "".
func (r *Request) RemoteHost() string {
	if address := r.RemoteAddress(); address.IsValid() {
		return limit.ClientKey(address).String()
	}

	return ""
}

// Flag returns a boolean query parameter.
func (r *Request) Flag(name string) bool {
	v, _ := strconv.ParseBool(r.URL.Query().Get(name))
	return v
}

// CheckDryRun refuses a request that asks for a dry run, but would be carried out: its route has none, or the value
// is no boolean, such as Kubernetes' "All".
func (r *Request) CheckDryRun() error {
	query := r.URL.Query()
	if !query.Has("dry_run") {
		return nil
	}

	isDryRun, err := strconv.ParseBool(query.Get("dry_run"))

	switch {
	case err != nil:
		return api.Errorf(api.BadRequest, "dry_run must be true or false, got %.20q", query.Get("dry_run"))
	case isDryRun && !r.IsDryRun:
		return api.Errorf(api.BadRequest, "this request does not support dry_run, so nothing was done")
	}

	return nil
}

// CheckParameters returns an error if a query has a parameter that is not in known.
func CheckParameters(q url.Values, known ...string) error {
	for name := range q {
		if !slices.Contains(known, name) {
			return api.Errorf(api.BadRequest, "unknown parameter %.80q (supported: %s)",
				name, cmp.Or(strings.Join(known, ", "), "none"))
		}
	}

	return nil
}

// Action returns the action on the object in the path. o is the object, or nil if it does not
// exist.
func (r *Request) Action(verb api.Verb, o *state.Object) auth.Action {
	return auth.Action{
		Verb:      verb,
		Kind:      r.Kind,
		Namespace: r.PathValue("namespace"),
		Name:      r.PathValue("name"),
		Object:    o,
	}
}

// Latest returns a snapshot with all writes that were acknowledged before the request. It checks
// the caller again, because servers and nodes are authenticated with the cache, which may not
// have their deletion yet.
func (r *Request) Latest(cache *state.Cache) (*state.Snapshot, error) {
	if r.LastKnown != nil {
		return r.LastKnown, nil
	}

	snap, err := cache.Latest(r.Context())
	if err == nil && r.By.GetRights != nil {
		_, err = r.By.GetRights(snap)
	}

	return snap, err
}

// FindLatest returns the object in the path, or nil, with the result of Latest. It does not authorize the caller.
func (r *Request) FindLatest(cache *state.Cache) (*state.Object, *state.Snapshot, error) {
	key, err := r.Key()
	if err != nil {
		return nil, nil, err
	}

	snap, err := r.Latest(cache)
	if err != nil {
		return nil, nil, err
	}

	return snap.Get(key), snap, nil
}

// Snapshot returns the snapshot for a read: the cached one with ?stale=true, otherwise the latest.
func (r *Request) Snapshot(cache *state.Cache) (*state.Snapshot, error) {
	if r.Flag("stale") {
		return cache.Stale(r.Context())
	}

	return r.Latest(cache)
}

// ReleaseSlots releases the slots of flow control. Requests that wait or stream call it before
// they do. Further calls have no effect.
func (r *Request) ReleaseSlots() {
	if r.Release != nil {
		r.Release()
	}
}

// releaseSlotsIfSlow releases the slots after slotTimeout, unless the caller calls stop first. That reports whether the
// request has lost them.
func (r *Request) releaseSlotsIfSlow() (stop func() (isReleased bool)) {
	if r.Release == nil {
		return func() bool { return false }
	}

	timer := time.AfterFunc(slotTimeout, r.Release)

	return func() bool { return !timer.Stop() }
}

// WithRevocation returns r for a long-lived connection, with a context that ends when the caller
// may no longer do a: its node or server was deleted, its certificate or token has expired, the
// token was revoked, or its roles have changed. See auth.RevocationReason. The caller must call
// stop.
func (r *Request) WithRevocation(connections *auth.Connections, a auth.Action) (open *Request, stop func()) {
	r.ReleaseSlots()

	// Such a caller, for example a user of the local socket, has no credential that could be revoked.
	if r.By.GetRights == nil {
		return r, func() {}
	}

	ctx, cancel := context.WithCancelCause(r.Context())
	remove := connections.Add(r.By, a, cancel)

	revocable := *r
	revocable.Request = r.WithContext(ctx)

	return &revocable, func() {
		cancel(nil)
		remove()
	}
}

// UntilCutOff returns r for a watch or a wait, with a context that also ends when the server is cut off from the
// store. Its client then continues at another server. The caller must call stop.
func (r *Request) UntilCutOff(cache *state.Cache) (waiting *Request, stop func()) {
	ctx, stop := cache.UntilCutOff(r.Context())

	copied := *r
	copied.Request = r.WithContext(ctx)

	return &copied, stop
}

// Respond writes a response with a JSON body.
func Respond(w http.ResponseWriter, code int, revision int64, body []byte) {
	h := w.Header()
	h.Set("Content-Type", "application/json")
	h.Set(api.HeaderRevision, strconv.FormatInt(revision, 10))
	h.Set("Content-Length", strconv.Itoa(len(body)+1))
	w.WriteHeader(code)

	// The cache may share body with other requests, so nothing is appended to it.
	if _, err := w.Write(body); err == nil {
		_, _ = io.WriteString(w, "\n") // fails if the client has disconnected
	}
}

// RespondAnonymous writes body as JSON for a caller who has not authenticated, so without the revision of the store.
func RespondAnonymous(w http.ResponseWriter, cacheControl string, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", cacheControl)
	_, _ = w.Write(append(state.Marshal(body), '\n')) // fails if the client has disconnected
}
