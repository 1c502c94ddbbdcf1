//go:build linux

package edge

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/responses"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

// ReadResponses returns how the recent requests of routes and apps have ended, and which pods do not answer.
// The leader judges rollouts and routes by that (decision 111).
func (p *Proxy) ReadResponses(query api.ResponsesQuery) api.ResponsesAnswer {
	var waiting []responses.Delivery
	if query.WithTraffic && len(query.Objects) > 0 {
		waiting = p.listWaiting(query.Objects[0], time.Now())
	}

	answer := p.responses.Read(query, waiting...)

	asked := map[api.Ref]bool{}
	for _, ref := range query.Objects {
		asked[ref] = true
	}

	// The table has no index by app, because a service can get another app without a new table.
	for _, b := range p.table.Load().backends {
		if b.outside == "" && asked[b.appRef()] {
			for _, pod := range b.pods.List() {
				answer.Items = addUnavailable(answer.Items, b.appRef(), pod)
			}
		}
	}

	return answer
}

// listWaiting returns the open requests of a route or app that have long had no answer.
func (p *Proxy) listWaiting(object api.Ref, now time.Time) (waiting []responses.Delivery) {
	for _, req := range p.slots.listUnanswered(now.Add(-api.LongWaitSeconds * time.Second)) {
		if api.Routes.Ref(req.route.namespace, req.route.name) == object || req.slot.backend.appRef() == object {
			waiting = append(waiting, responses.Delivery{Path: req.in.URL.Path, Duration: now.Sub(req.start)})
		}
	}

	return waiting
}

// awaitsAnswer reports whether the client has sent its whole request, and no pod has begun to answer it. Other
// goroutines may call it.
func (req *request) awaitsAnswer() bool {
	return !req.isAnswered.Load() && (req.body == nil || req.body.isComplete.Load())
}

// mayBeStream reports whether a request asks for something that can be silent for long, even before its headers.
func (req *request) mayBeStream() bool {
	hasNoDeadline := isGRPC(req.in) && req.in.Header.Get("Grpc-Timeout") == ""
	return req.isUpgrade || hasNoDeadline || strings.Contains(req.in.Header.Get("Accept"), "text/event-stream")
}

// addUnavailable adds the time for which a pod has been unavailable to the item of its revision.
func addUnavailable(items []api.Responses, app api.Ref, pod *upstream.Pod) []api.Responses {
	seconds := pod.UnavailableSeconds()
	if seconds == 0 {
		return items
	}

	for i, item := range items {
		if item.Object == app && item.Revision == pod.Revision {
			items[i].UnavailableSeconds = max(item.UnavailableSeconds, seconds)
			return items
		}
	}

	// It goes to the front, because servers accept only the first revisions of an app.
	return slices.Insert(items, 0, api.Responses{Object: app, Revision: pod.Revision, UnavailableSeconds: seconds})
}

// grpcErrors has the codes of gRPC that are the fault of the server. A client can cause the others.
var grpcErrors = map[string]api.Reason{
	"2":             "grpc_unknown",
	"13":            "grpc_internal",
	grpcUnavailable: "grpc_unavailable",
	"15":            "grpc_data_loss",
}

const (
	grpcStatusHeader = "Grpc-Status"
	grpcUnavailable  = "14"

	grpcDeadlineExceeded = "4"
)

// findGRPCStatus returns the code of a call, or "". It is a header only if the call has no response message.
func findGRPCStatus(resp *http.Response) string {
	if resp.ProtoMajor != 2 {
		return ""
	}

	return cmp.Or(resp.Header.Get(grpcStatusHeader), resp.Trailer.Get(grpcStatusHeader))
}

// judgeAnswer returns the outcome of a response, and the reason of a failure that its status does not show.
func judgeAnswer(req *request, resp *http.Response) (responses.Outcome, api.Reason) {
	switch code := findGRPCStatus(resp); {
	case isServerError(resp.StatusCode):
		return responses.Failed, ""
	case code != "" && grpcErrors[code] != "":
		return responses.Failed, grpcErrors[code]
	case isRedirectLoop(req, resp):
		return responses.Failed, api.ReasonRedirectLoop
	case code != "" && code != "0":
		return responses.Refused, "grpc_error"
	case resp.StatusCode >= http.StatusBadRequest:
		return responses.Refused, ""
	}

	return responses.Served, ""
}

// isRedirectLoop reports whether a browser would send the same request again and again. A redirect that sets a cookie
// or tells the client to wait can lead to another answer.
func isRedirectLoop(req *request, resp *http.Response) bool {
	if resp.StatusCode/100 != 3 || !isVisit(req.in) {
		return false
	}

	if resp.Header["Set-Cookie"] != nil || resp.Header["Retry-After"] != nil {
		return false
	}

	from := &url.URL{Scheme: req.scheme, Host: req.in.Host, Path: req.in.URL.Path, RawQuery: req.in.URL.RawQuery}
	to := findRedirect(from, resp)

	return to != nil && to.Scheme == from.Scheme && to.Host == from.Host && to.RequestURI() == from.RequestURI()
}

// findReason returns why a request got no response, for an api.FailedRequest.
func findReason(failed *failure) api.Reason {
	if errors.Is(failed.cause, syscall.ECONNREFUSED) {
		return api.ReasonConnectionRefused
	}

	return api.Reason(failed.reason)
}

// attemptCount is how the first attempt of a request counts for the revision of its pod. Retries do not count, because
// they have already failed at another pod. The zero value counts nothing.
type attemptCount struct {
	responses.Request

	pod *upstream.Pod
}

// judgeAttempt returns how an attempt counts.
func (s *sender) judgeAttempt(ctx context.Context, began time.Time, a attempt) attemptCount {
	// A target outside the cluster has no revision.
	if s.sent.backend.outside != "" {
		return attemptCount{}
	}

	c := attemptCount{pod: a.pod}
	c.Request = responses.Request{At: began, Client: limit.ClientKey(s.req.client), IsSpread: s.isSpread}

	if s.revision != "" {
		c.Client = limit.ClientKey(s.req.findSource())
	}

	status, reason := 0, api.Reason("")
	failed := classify(ctx, a.err, s.req.body, s.sent.backend)

	switch {
	case failed == nil:
		status = a.resp.StatusCode
		c.Outcome, reason = judgeAnswer(s.req, a.resp)
	case failed == errPaused:
		return attemptCount{}
	case !isServerError(failed.status), upstream.IsOutOfReach(a.err), failed == errOverloaded, failed == errDraining:
		return attemptCount{} // the fault of the client, of a node, or of this edge
	default:
		c.Outcome, reason = responses.Failed, findReason(failed)
	}

	if c.Outcome == responses.Served && (s.revision == "" || !lacksAsset(s.req.in, a.resp)) {
		return c
	}

	c.Example = describeRequest(s.req, s.sent, status, reason)

	switch {
	case !a.pod.HasAnswered() && failed != errTimeout: // the rule says how long even a starting pod may take
		c.Outcome = responses.Unavailable
	case c.Outcome == responses.Refused && isAsset(s.req.in):
		c.Outcome = responses.Served // old pages ask every good release for assets that it does not have
	}

	return c
}

func (s *sender) record(c attemptCount) {
	if c.pod != nil {
		s.picker.proxy.responses.Add(s.sent.backend.appRef(), c.pod.Revision, c.Request)
	}
}

// recordResponse counts a request that has ended for its route.
func (p *Proxy) recordResponse(w *response, sent delivery, failed *failure) {
	m, req, status := w.match, w.req, w.status
	result := responses.Request{
		At:     time.Now(),
		Client: limit.ClientKey(req.client),
		Method: req.in.Method,
		URL:    req.in.RequestURI,
	}
	way := &result.Delivery
	way.Path = req.in.URL.Path

	if status != http.StatusSwitchingProtocols {
		way.Duration = result.At.Sub(req.start)
	}

	switch {
	case failed == errPaused:
		return // its owners want that
	// errDraining is a deliberate 503 from a node that is being drained or stopped, and no fault of the route.
	case failed != nil && failed != errDraining && isServerError(failed.status):
		result.Outcome, result.Example = responses.Failed, describeRequest(req, sent, 0, api.Reason(failed.reason))
		way.Result = describeFailure(api.ResultFailed, failed)

		// A general failure counts for all paths of the route. Timeouts and broken connections are not general, because
		// a client can cause them by its choice of request.
		result.IsGeneral = isHomePage(req.in) || !way.Result.DependsOnPath()
	case isAbandoned(w, sent, failed) && way.Duration > api.SlowMilliseconds*time.Millisecond:
		result.Outcome, way.Result.Kind = responses.Unjudged, api.ResultAbandoned

		if way.Duration >= api.LongWaitSeconds*time.Second && sent.pod != nil && !req.mayBeStream() {
			result.Outcome, result.Example = responses.Failed, describeRequest(req, sent, 0, api.ReasonNoAnswer)
			result.IsGeneral = isHomePage(req.in)
		}
	case failed == errClientClosed:
		return // its visitor has merely gone elsewhere
	case failed != nil && isClientError(failed.status):
		result.Outcome, way.Result, way.Duration = responses.Unjudged, describeFailure(api.ResultRefused, failed), 0
	case failed != nil || sent.backend == nil:
		return // redirects and declared responses say nothing about the site
	case isServerError(status) || sent.fault != "":
		result.Outcome, result.Example = responses.Failed, describeRequest(req, sent, status, sent.fault)
		result.IsGeneral = isHomePage(req.in)
		way.Result = api.RequestResult{Kind: api.ResultFailed, Status: status, Reason: sent.fault}
	case isClientError(status):
		way.Result = api.RequestResult{Kind: api.ResultRefused, Status: status}
	}

	// A request that the edge has refused counts for the app for which it was meant.
	b := sent.backend
	if b == nil && m.rule != nil && len(m.rule.services) > 0 {
		b = req.table.backends[m.rule.pickService()]
	}

	way.App = b.appName()

	if sent.pod != nil {
		way.Pod = sent.pod.Name
	}

	// But the app is not to blame for what fails before it is chosen, such as a login service that is down.
	p.responses.Add(api.Routes.Ref(m.route.namespace, m.route.name), sent.backend.appName(), result)
}

// isAbandoned reports whether a client has given up before any answer. At the deadline of a gRPC call, its server may
// give up first.
func isAbandoned(w *response, sent delivery, failed *failure) bool {
	return failed == errClientClosed && w.req.awaitsAnswer() || sent.grpcStatus == grpcDeadlineExceeded && w.bytes == 0
}

func describeFailure(kind api.ResultKind, failed *failure) api.RequestResult {
	return api.RequestResult{Kind: kind, Status: failed.status, Reason: api.Reason(failed.reason), ByEdge: true}
}

func isClientError(status int) bool { return status/100 == 4 }

// isServerError reports whether a status is the fault of the server. Two of the 5xx answer an unknown method or
// version, which any client can send.
func isServerError(status int) bool {
	return status >= http.StatusInternalServerError &&
		status != http.StatusNotImplemented && status != http.StatusHTTPVersionNotSupported
}

// isHomePage reports whether a request is one whose failure is enough to call its route failing. With another method
// or a query, the client could have provoked the failure.
func isHomePage(r *http.Request) bool {
	return isVisit(r) && r.URL.EscapedPath() == "/" && r.URL.RawQuery == ""
}

// describeRequest returns a request with its result. It omits the query, which often contains tokens.
func describeRequest(req *request, sent delivery, status int, reason api.Reason) api.FailedRequest {
	r := api.FailedRequest{Method: req.in.Method, Path: req.in.URL.EscapedPath(), Status: status, Reason: reason}
	r.App = sent.backend.appName()

	if sent.pod != nil {
		r.Pod = sent.pod.Name
	}

	return r
}
