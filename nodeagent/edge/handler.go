//go:build linux

package edge

import (
	"errors"
	"math"
	"net/http"
	"net/netip"
	"net/url"
	"runtime/debug"
	"strconv"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/demand"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/limit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/spool"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

const challengePath = "/.well-known/acme-challenge/"

// exchange is one request and its response.
type exchange struct {
	proxy   *Proxy
	table   *table
	in      *http.Request
	w       http.ResponseWriter
	control *http.ResponseController
	start   time.Time
	id      [1]string // as the value of a header

	// The request, as the rules see it.
	client             netip.Addr
	scheme, host, port string
	url                url.URL       // path and query
	query              url.Values    // cache of parseQuery
	origin             string        // the Origin header before the rule changes it
	body               *requestBody  // nil if the request has none
	buffer             *spool.Buffer // of body; nil until the request is forwarded
	isUpgrade          bool          // to websocket or another protocol

	// What applyRules has found.
	route     *route
	rule      *rule
	delegator *delegator // nil unless route serves a path of another one
	login     login

	// Where forward sends the request.
	backend *backend
	pod     *upstream.Pod
	meter   *demand.Meter // that counts the request; nil until the access rules have allowed it

	// The result, for observe.
	status  int // 0 until the response has begun
	bytes   int64
	retries int
	cause   error // details of a failure, for the access log
}

// serveHTTP answers and records one request, for all versions of HTTP.
func (p *Proxy) serveHTTP(w http.ResponseWriter, r *http.Request) {
	defer p.logPanic()

	connection := r.Context().Value(connectionKey{}).(*limit.Connection)
	connection.Requests.Add(1)
	defer connection.Requests.Add(-1)

	if r.URL.Path == "" && r.URL.IsAbs() && r.URL.Opaque == "" {
		r.URL.Path = "/" // GET http://host
	}

	x := &exchange{
		proxy:   p,
		table:   p.table.Load(),
		in:      r,
		w:       w,
		control: http.NewResponseController(w),
		start:   time.Now(),
		url:     copyTarget(r.URL),
		origin:  r.Header.Get("Origin"),
	}
	x.client, x.scheme = identifyClient(r, x.table.trustedProxies)
	x.host, x.port = parseHost(r.Host)
	x.id[0] = selectRequestID(r.Header)

	if r.ContentLength != 0 {
		x.body = newRequestBody(x)
		defer x.closeBody()
	}

	failed := x.serve()
	isTruncated := failed != nil && x.status != 0
	if failed != nil && !isTruncated {
		x.respondWithFailure(failed)
	}

	p.observe(x, failed)

	if isTruncated {
		panic(http.ErrAbortHandler) // the client must not take the response for complete
	}
}

// logPanic reports a bug. The server would log it at the debug level, like the errors of clients.
func (p *Proxy) logPanic() {
	value := recover()
	if value == nil {
		return
	}

	if err, _ := value.(error); !errors.Is(err, http.ErrAbortHandler) {
		p.config.Log.Error("request handler panicked", "error", value, "stack", string(debug.Stack()))
	}

	panic(http.ErrAbortHandler)
}

// serve answers the request, or returns why it did not.
func (x *exchange) serve() *failure {
	x.route = x.table.findRoute(x.host)
	if x.route == nil {
		return x.serveWithoutRoute()
	}

	if !hasValidRequestLine(x.in) {
		return errBadRequest
	}

	if failed := x.checkConnection(); failed != nil {
		return failed
	}

	if token, ok := strings.CutPrefix(x.url.Path, challengePath); ok {
		if response, ok := x.route.source.Status.Challenges[token]; ok {
			x.respond(http.StatusOK, response)
			return nil
		}
	}

	if x.scheme == "http" && x.route.source.Effective.HTTP == api.HTTPRedirect {
		x.redirectToHTTPS()
		return nil
	}

	x.sanitizeHeaders()

	if failed := x.passClientCertificate(); failed != nil {
		return failed
	}

	return x.applyRules()
}

// applyRules finds the rule of the route for the request, and follows it.
func (x *exchange) applyRules() *failure {
	if x.route.isUnknown {
		return errUnknownProtection
	}

	x.removeIdentityHeaders()

	if failed := x.selectRule(); failed != nil {
		return failed
	}

	if failed := x.admitClient(); failed != nil {
		return failed
	}

	// Browsers send a preflight without credentials. It reaches no pod.
	if x.rule.CORS != nil && isPreflight(x.in) {
		x.respond(http.StatusNoContent, "")
		return nil
	}

	if x.rule.Auth.IsRequired() {
		if failed := x.authenticate(); failed != nil || x.status != 0 {
			return failed
		}
	}

	if failed := x.limitBody(); failed != nil {
		return failed
	}

	switch {
	case x.rule.Delegate != "":
		return x.delegate()
	case x.rule.Redirect != nil:
		x.redirect(*x.rule.Redirect.Status, x.rule.buildLocation(x))
	case x.rule.Respond != nil:
		x.respondAsDeclared(x.rule.Respond)
	default:
		return x.forward()
	}

	return nil
}

// parseQuery returns the parameters of the URL. It parses them only once.
func (x *exchange) parseQuery() url.Values {
	if x.query == nil {
		x.query = x.url.Query()
	}

	return x.query
}

// admitClient applies the address lists and the rate limit of the rule.
func (x *exchange) admitClient() *failure {
	r := x.rule

	isAllowed := len(r.allow) == 0 || r.allow.contains(x.client)
	if !isAllowed || r.deny.contains(x.client) {
		return errAddressDenied
	}

	if r.rate.Count > 0 {
		delay := x.proxy.buckets.Take(r.rate, x.client)
		if delay > 0 {
			x.w.Header().Set("Retry-After", strconv.Itoa(int(math.Ceil(delay.Seconds()))))
			return errRateLimited
		}
	}

	return nil
}
