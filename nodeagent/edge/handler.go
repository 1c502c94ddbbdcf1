//go:build linux

package edge

import (
	"errors"
	"io"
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

	client             netip.Addr
	scheme, host, port string
	url                url.URL       // path and query
	query              url.Values    // cache of parseQuery
	origin             string        // the Origin header before the rule changes it
	body               *requestBody  // nil if the request has none
	buffer             *spool.Buffer // of body; nil until the request is forwarded
	isUpgrade          bool          // to websocket or another protocol

	route   *route
	rule    *rule
	backend *backend
	pod     *upstream.Pod
	meter   *demand.Meter // that counts the request; nil until the access rules have allowed it

	delegator *delegator // nil unless route serves a path of another one
	login     login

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

func (x *exchange) redirectToHTTPS() {
	x.redirect(http.StatusPermanentRedirect, "https://"+x.host+x.url.RequestURI())
}

func (x *exchange) redirect(status int, location string) {
	x.w.Header().Set("Location", location)
	x.respond(status, "")
}

// respondWithFailure sends the error page of the rule, or else the text of the failure.
func (x *exchange) respondWithFailure(failed *failure) {
	header := x.w.Header()
	header.Set(errorHeader, failed.reason)
	header.Set("Cache-Control", "no-store")
	header[requestIDHeader] = x.id[:]

	hasPage := x.tryErrorPage(failed.status, nil)
	if !hasPage {
		x.respond(failed.status, failed.Error()+"\n")
	}
}

const plainText = "text/plain; charset=utf-8"

// respond sends a response of the edge itself.
func (x *exchange) respond(status int, text string) { x.respondWith(status, plainText, text) }

func (x *exchange) respondWith(status int, contentType, text string) {
	if text != "" {
		x.w.Header().Set("Content-Type", contentType)
	}

	_ = x.control.SetWriteDeadline(time.Now().Add(x.proxy.stallTimeout))
	x.writeHeader(status)

	n, _ := io.WriteString(x.w, text)
	x.bytes = int64(n)
}

// writeHeader adds the headers of the edge and the rule, and begins the response.
func (x *exchange) writeHeader(status int) {
	header := x.w.Header()
	x.setHostHeaders(header)
	x.preventCaching(header)
	x.addLoginCookies(header)
	x.applyResponseSettings(x.rule)

	if x.delegator != nil {
		x.restrictDelegate(header)
	}

	switch {
	case status == http.StatusSwitchingProtocols:
		respellWebSocketHeaders(header)
	case x.in.ProtoMajor == 1 && x.body != nil && !x.body.isComplete.Load():
		_ = x.control.EnableFullDuplex() // or the server would discard the rest of the body
		header.Set("Connection", "close")
	case hasDoubtfulFraming(x.in), x.in.ProtoMajor < 3 && x.proxy.isStopping.Load():
		header.Set("Connection", "close") // GOAWAY in HTTP/2
	}

	x.status = status
	x.w.WriteHeader(status)
}

// setHostHeaders sets the headers that apply to all paths of the host.
func (x *exchange) setHostHeaders(header http.Header) {
	if x.in.TLS != nil && x.table.hasHTTP3 {
		header["Alt-Svc"] = x.proxy.altSvc
	}

	x.setHSTS(header)
}

// applyResponseSettings changes the headers of the response as a rule says, which may be nil.
func (x *exchange) applyResponseSettings(r *rule) {
	if r == nil {
		return
	}

	if r.CORS != nil {
		x.setCORSHeaders(r.CORS)
	}

	changeHeaders(x.w.Header(), r.ResponseHeaders)
}
