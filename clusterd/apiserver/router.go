package apiserver

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/space"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/strictjson"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/origin"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// newMux returns the handler of all routes.
func (s *Server) newMux() http.Handler {
	mux := http.NewServeMux()
	for _, rt := range s.routes() {
		mux.HandleFunc(rt.Pattern, func(w http.ResponseWriter, r *http.Request) { s.serveRoute(w, r, rt) })
	}

	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		w = httpapi.NewBoundedWriter(w, &request{Request: r}) // the error quotes the path
		s.writeError(w, r, s.explainNotFound(mux, w, r))
	})

	return mux
}

// serveRoute serves a request, writes its error, and records it in the audit log and the metrics.
func (s *Server) serveRoute(w http.ResponseWriter, r *http.Request, rt httpapi.Route) {
	began := time.Now()
	req := &request{
		Request:    r,
		Kind:       rt.Kind,
		Operation:  rt.Operation,
		Permission: rt.Permission,
		Routine:    rt.Routine,
		Sensitive:  rt.Sensitive,
	}
	req.IsDryRun = rt.CanDryRun() && req.Flag("dry_run")
	w = httpapi.NewBoundedWriter(w, req)

	var err error
	if !rt.Public {
		err = s.serveAuthenticated(w, req, rt)
	} else if err = rt.CheckQuery(r.URL.RawQuery); err == nil {
		err = rt.Serve(w, req)
	}

	code := api.Code(http.StatusOK)
	if err != nil {
		code = s.writeError(w, r, err)
	}

	s.audit(req, code, err)
	s.measure(req, int(code), time.Since(began))
}

// serveAuthenticated authenticates the caller, waits for a slot of flow control and calls the handler.
func (s *Server) serveAuthenticated(w http.ResponseWriter, r *request, rt httpapi.Route) error {
	by, err := s.identify(w, r, rt)
	user := s.describeUser(by)

	if err == nil {
		// The listener limits a connection until its client has authenticated. Trust lifts those limits. It also
		// removes the header "Connection: close", so it must run before that is set for an expired certificate below.
		limit.Trust(w, r.Request, user)
	}

	if isCertificateExpired(r.TLS) {
		w.Header().Set("Connection", "close") // the client reconnects with its renewed certificate
	}

	if err != nil {
		// The audit log shows which credential was tried, but not as an authenticated caller.
		r.Credential = by.Identity.String()

		if by.Role == state.RoleNode { // the node may have a newer key, which only a new connection uses
			w.Header().Set("Connection", "close")
		}

		return err
	}

	// A caller who has logged in appears under the person's name, so the audit log needs the token separately.
	if by.Login != nil {
		r.Credential = "token:" + by.Token
	}

	r.By = by
	r.By.Address = r.RemoteAddress()
	s.setRevision(w)
	w.Header().Set(api.HeaderVersion, s.cfg.Version)

	s.tokenUses.record(by.Token)

	err = cmp.Or(parseCallerHeaders(r), r.CheckDryRun(), rt.CheckQuery(r.URL.RawQuery), s.checkBudget(r, user))
	if err != nil {
		return err
	}

	if err := s.acquireSlots(r); err != nil {
		return err
	}

	defer r.ReleaseSlots()

	err = rt.Serve(w, r)
	if err != nil {
		s.setRevision(w) // the cache may have been empty before
	}

	return err
}

// identify authenticates the caller of a route.
func (s *Server) identify(w http.ResponseWriter, r *request, rt httpapi.Route) (state.Caller, error) {
	switch {
	case isStaleAllowed(r.Request) && slices.Contains(rt.Header, httpapi.AllowStaleHeader) && !r.Flag("watch"):
		return s.identifyAllowingStale(w, r)
	case rt.Degraded: // the route must also work while the store does not respond
		return s.authenticator.identify(r.Request, s.authenticator.readLatestOrLast)
	}

	// With the newest state, a revoked token is rejected at once.
	return s.authenticator.identify(r.Request, s.cache.Latest)
}

// maxRequestID is the maximum length of an idempotency key in bytes.
const maxRequestID = 128

// maxLocation is the maximum length in bytes of api.HeaderLocation, which identifies the caller's Terraform state.
const maxLocation = 64

// parseCallerHeaders sets the fields of r.By that come from headers.
func parseCallerHeaders(r *request) (err error) {
	r.By.Program = r.UserAgent()

	r.By.RequestID = r.Header.Get(api.HeaderRequestID)
	if len(r.By.RequestID) > maxRequestID {
		return api.Errorf(api.BadRequest, "%s is longer than %d bytes", api.HeaderRequestID, maxRequestID)
	}

	r.By.Location = r.Header.Get(api.HeaderLocation)
	if len(r.By.Location) > maxLocation {
		return api.Errorf(api.BadRequest, "%s is longer than %d bytes", api.HeaderLocation, maxLocation)
	}

	r.By.Origin, err = origin.Parse(r.Header.Get(api.HeaderOrigin))
	if err != nil {
		return api.Errorf(api.BadRequest, "%s: %s", api.HeaderOrigin, err)
	}

	if token := r.Header.Get(api.HeaderFence); token != "" {
		r.By.Fence, err = strconv.ParseInt(token, 10, 64)
		if err != nil || r.By.Fence <= 0 {
			return api.Errorf(api.BadRequest,
				"%s must be the revision of the leader's fencing key, got %q", api.HeaderFence, token)
		}
	}

	return nil
}

// setRevision sets the revision header to that of the cache. Handlers that read a snapshot or write
// replace it with a more exact one.
func (s *Server) setRevision(w http.ResponseWriter) {
	if now := s.cache.Current(); now != nil {
		w.Header().Set(api.HeaderRevision, strconv.FormatInt(now.Revision, 10))
	}
}

// explainNotFound returns the error for a request that matches no route.
func (s *Server) explainNotFound(mux *http.ServeMux, w http.ResponseWriter, r *http.Request) error {
	if _, err := s.authenticator.identify(r, s.cache.Latest); err != nil { // anonymous callers get no hints
		return err
	}

	s.setRevision(w)

	if allowed := strings.Join(listMethods(mux, r), ", "); allowed != "" {
		w.Header().Set("Allow", allowed)

		return api.Errorf(http.StatusMethodNotAllowed,
			"method %s is not supported by this path: use %s", r.Method, allowed)
	}

	if plural, ok := findPlural(r.URL.Path); ok && state.Kinds[plural] == nil {
		known := slices.Collect(maps.Keys(state.Kinds))
		return api.Errorf(api.NotFound, "there is no kind %q%s", plural, strictjson.DidYouMean(plural, known))
	}

	return api.Errorf(api.NotFound, "the API has no path %s: see /v1/openapi.json", r.URL.Path)
}

// listMethods returns the methods for which the path of r has a route.
func listMethods(mux *http.ServeMux, r *http.Request) (methods []string) {
	for _, method := range []string{http.MethodGet, http.MethodPut, http.MethodPost, http.MethodDelete} {
		other := r.Clone(r.Context())
		other.Method = method

		if _, pattern := mux.Handler(other); pattern != "/" {
			methods = append(methods, method)
		}
	}

	return methods
}

// findPlural returns the part of a path that would name a kind, such as "apps".
func findPlural(path string) (plural string, ok bool) {
	parts := strings.Split(strings.Trim(path, "/"), "/")

	switch {
	case len(parts) < 2 || parts[0] != "v1":
		return "", false
	case parts[1] == "namespaces" && len(parts) > 3:
		return parts[3], true
	}

	return parts[1], true
}

// ServeHTTP serves the API.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	defer func() {
		if p := recover(); p != nil {
			// Handlers abort on purpose, so that a partial response does not look complete.
			if err, ok := p.(error); ok && errors.Is(err, http.ErrAbortHandler) {
				panic(p)
			}

			s.log.Error("request panicked",
				"method", r.Method, "path", r.URL.Path, "panic", p, "stack", string(debug.Stack()))
			s.writeError(w, r, api.Errorf(api.Internal, "internal error: see the log of the server"))
		}
	}()

	s.trustCachedToken(w, r)
	s.handler.ServeHTTP(w, r)
}

// trustCachedToken lifts the limits of a new connection without a read of the store, which authentication needs.
// While the store is slow, valid clients would otherwise be taken for a flood.
func (s *Server) trustCachedToken(w http.ResponseWriter, r *http.Request) {
	snap := s.cache.Current()
	if snap == nil || !limit.IsAnonymous(r) {
		return
	}

	by, err := s.authenticator.identifyUser(r, func(context.Context) (*state.Snapshot, error) { return snap, nil })
	if err == nil {
		limit.Trust(w, r, s.describeUser(by))
	}
}

// InProcess returns a handler for clients in this process, which are authenticated as id.
func (s *Server) InProcess(id state.Identity) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), identityKey{}, id)))
	})
}

// toAPIError converts an error to the one that the client receives. Unexpected errors are logged, and
// the client does not see their text.
func (s *Server) toAPIError(r *http.Request, err error) *api.Error {
	e, isAPIError := errors.AsType[*api.Error](err)
	switch {
	// For an external etcd, a missing leader is reported as an outage of etcd. The case below would blame the servers.
	case errors.Is(err, state.ErrStoreTimeout), errors.Is(err, store.ErrNoLeader) && s.cfg.External != nil:
		e = s.storeTimeoutError()
	case isAPIError:
		copied := *e // it may be a shared variable, and Title is set below
		e = &copied
	case errors.Is(err, store.ErrFull) && s.cfg.External != nil:
		e = api.Errorf(space.Exhausted,
			"the external etcd is full and accepts no writes, not even deletions: "+
				"compact and defragment it, or raise its quota, then run etcdctl alarm disarm")
	case errors.Is(err, store.ErrFull):
		e = api.Errorf(space.Exhausted, "%s", store.ErrFull)
	case errors.Is(err, store.ErrDiskFull):
		e = api.Errorf(space.Exhausted, "%s", store.ErrDiskFull)
	case errors.Is(err, store.ErrDamaged): // the client tries another server; the key may be of another team
		s.log.Error("request failed", "method", r.Method, "path", r.URL.Path, "error", err)
		e = api.Errorf(api.Unready, `server %s: %s: follow the runbook "A damaged store" in the troubleshooting guide`,
			s.cfg.Name, store.ErrDamaged)
	case errors.Is(err, store.ErrCompacted):
		e = api.Errorf(api.Gone, "the revision is too old, its changes were compacted: list again")
	case errors.Is(err, store.ErrNoLeader):
		e = api.Errorf(api.Unready, "the servers have no leader at the moment: try again")
	case errors.Is(err, store.ErrAuth): // such as while its password is changed
		s.log.Error("request failed", "method", r.Method, "path", r.URL.Path, "error", err)
		e = api.Errorf(api.Unready, "%s: see the log of the server", store.ErrAuth)
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		e = api.Errorf(api.Unready, "the request took too long: try again")
	default:
		s.log.Error("request failed", "method", r.Method, "path", r.URL.Path, "error", err)
		e = api.Errorf(api.Internal, "internal error: see the log of the server")
	}

	if e.Title == "" {
		e.Title = http.StatusText(int(e.Code))
	}

	return e
}

// writeError responds with err as a problem document, and returns its status code.
func (s *Server) writeError(w http.ResponseWriter, r *http.Request, err error) api.Code {
	e := s.toAPIError(r, err)
	h := w.Header()
	h.Set("Content-Type", "application/problem+json")
	h.Set("Cache-Control", "no-store")

	// Only authenticated callers may see the revision. They have the header already, so it is updated but never added.
	if h.Get(api.HeaderRevision) != "" {
		s.setRevision(w)
	}

	switch e.Code {
	case api.Unauthenticated:
		h.Set("WWW-Authenticate", `Bearer realm="clusterd"`)
	case api.Unready, api.TooMany:
		h.Set("Retry-After", "1")
	}

	w.WriteHeader(int(e.Code))
	_ = json.NewEncoder(w).Encode(e) // fails if the client has disconnected

	return e.Code
}

// storeWarningInterval is the minimum time between two log messages about a store that does not
// respond.
const storeWarningInterval = time.Minute

// storeTimeoutError returns the error for requests that the store did not respond to in time, and logs
// it at most once per storeWarningInterval.
func (s *Server) storeTimeoutError() *api.Error {
	timeout := *state.ErrStoreTimeout
	if c := s.cfg.External; c != nil {
		timeout = *api.Errorf(api.Unready,
			"the etcd at %s does not respond: "+
				"running pods keep running, but nothing can be changed until it responds again",
			strings.Join(c.Endpoints, ", "))
	}

	now := time.Now()
	if last := s.storeWarnedAt.Load(); last == nil || now.Sub(*last) > storeWarningInterval {
		s.storeWarnedAt.Store(&now)
		s.log.Warn("the store does not respond", "error", timeout.Message)
	}

	return &timeout
}
