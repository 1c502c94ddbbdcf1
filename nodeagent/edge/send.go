//go:build linux

package edge

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/demand"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/responses"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

// A request is admitted once, with the routing table of its arrival (req.table): its route checks the client, and
// removes identity headers, which apps trust to say who has logged in. The table may be replaced while the request
// waits, such as for an app that sleeps with zero pods. So the sender checks that the admission still holds for the pod
// that it picks.

// delivery is where a request was sent. It is zero for a request that the edge answers itself.
type delivery struct {
	backend *backend
	pod     *upstream.Pod // of the last attempt; nil if that found none
	retries int

	keepsCookie bool       // the pod must not become that of a sticky client
	grpcStatus  string     // of a call that has ended
	fault       api.Reason // why the answer is a failure although its status is none
}

// sender makes the attempts to send one request to the services of its rule.
type sender struct {
	req      *request
	match    match
	stickyID string // of the pod that the client's cookie names
	picker   podPicker
	sent     delivery

	revision string // to which the visitor belongs; empty until the request meets pods of several
	isSpread bool   // chance has chosen that revision

	retained   *upstream.Pod // whose stop signal waits for this request
	isCallOpen bool          // the result of the attempt is in the trailers of a gRPC call
}

// send returns the response of a pod. Three nested loops repeat the attempt, from the inside out:
//   - sendWithRetries picks a pod again after a failure, and sets s.sent.pod.
//   - tryWhenAwake waits while an app that sleeps or rolls out has no pod.
//   - send starts over if no pod was found, and followRoute has set s.sent.backend to another service.
func (s *sender) send(ctx context.Context, out *http.Request, w upstream.Informer) (resp *http.Response, err error) {
	for {
		tried := s.sent.backend

		err = s.picker.tryWhenAwake(ctx, tried, s.match.rule.timeout, func() (err error) {
			resp, err = s.sendWithRetries(ctx, out, w)
			return err
		})
		if !hasFoundNoPod(err) && !errors.Is(err, errServiceMissing) {
			return resp, err
		}

		if err := s.followRoute(); err != nil {
			return nil, err
		}

		// The route still leads to the same service, so another round would fail in the same way.
		if s.sent.backend == tried {
			return nil, err
		}
	}
}

// attempt is the result of sending a request to one pod.
type attempt struct {
	pod  *upstream.Pod
	resp *http.Response // nil if err is set
	err  error
}

func (a attempt) close() {
	if a.resp != nil {
		a.resp.Body.Close()
	}
}

// sendWithRetries returns the first response that the rule accepts, or the last result.
func (s *sender) sendWithRetries(ctx context.Context, out *http.Request, w upstream.Informer) (*http.Response, error) {
	var (
		failed []*upstream.Pod
		last   attempt
		// first is the attempt after which the request has gone to another revision. It is zero before.
		first attempt
		count attemptCount
	)

	for prefer := s.choosePods(); ; s.sent.retries++ {
		began := time.Now()
		splitBefore := s.sent.backend.split.Load()

		last = s.tryNextPod(ctx, out, w, prefer, failed)
		if last.pod == nil {
			break
		}

		resp := last.resp
		s.isCallOpen = resp != nil && resp.ProtoMajor == 2 && resp.StatusCode == http.StatusOK && isGRPC(out)

		if !s.isCallOpen && s.sent.retries == 0 {
			count = s.judgeAttempt(ctx, began, last)
		}

		other := ""
		if first.pod == nil {
			// A rollback ends the split while the failed revision still answers its last requests.
			shares := cmp.Or(s.sent.backend.split.Load(), splitBefore)
			other = shares.findRetry(last.pod.Revision, s.req.in, resp, last.err)
		}

		if !s.match.rule.shouldRetry(out, last, other != "", s.sent.retries) || ctx.Err() != nil {
			break
		}

		// A retry stays with its revision unless findRetry names another, so that no canary gets it by chance.
		prefer = upstream.Preference{Revision: cmp.Or(other, last.pod.Revision)}

		if other == "" {
			last.close()
			failed = append(failed, last.pod)
		} else {
			// The first answer stays open, because the other revision may have no better one.
			first = last
			first.pod.BeginAnswer()

			// After an answer the node works, so the pool need not avoid its other pods.
			if last.err != nil {
				failed = append(failed, last.pod)
			}
		}

		if err := wait.Sleep(ctx, s.match.rule.backoff); err != nil {
			last = attempt{err: err}
			break
		}
	}

	if first.pod != nil {
		last = s.chooseAnswer(ctx, first, last, &count)
		first.pod.EndAnswer()
	}

	// The first attempt is counted last, because its retry shows whether the revision is to blame.
	s.record(count)

	return last.resp, last.err
}

// choosePods returns which pods may get the first attempt.
func (s *sender) choosePods() upstream.Preference {
	shares := s.sent.backend.split.Load()
	if shares == nil {
		return upstream.Preference{PodID: s.stickyID}
	}

	// A request that is held comes here again and again, and must not make its visitor look like a proxy.
	if s.revision == "" {
		if pod := s.sent.backend.pods.Get(s.stickyID); pod != nil {
			s.revision = pod.Revision
		} else {
			s.revision, s.isSpread = shares.assign(limit.ClientKey(s.req.findVisitor()), s.req.in)
		}
	}

	return upstream.Preference{PodID: s.stickyID, Revision: s.revision, Fallback: shares.findFallback(s.revision)}
}

// tryNextPod picks a pod, and makes one attempt with it. The result has no pod if the request was not sent.
func (s *sender) tryNextPod(
	ctx context.Context, out *http.Request, w upstream.Informer, prefer upstream.Preference, failed []*upstream.Pod,
) attempt {
	for {
		if err := openBody(out); err != nil {
			return attempt{err: err}
		}

		pod, err := s.picker.pickPod(s.sent.backend, prefer, failed)
		if err == nil && s.canForgeIdentity() {
			pod.Skip() // pickPod has counted the request as pending on the pod
			pod, err = nil, errRouteChanged
		}

		if s.sent.pod = pod; err != nil {
			return attempt{err: err}
		}

		s.picker.beginDemand(s.sent.backend) // counts the request for autoscaling, once for all attempts

		resp, err := s.tryPod(ctx, out, w)

		// A request that has only waited for a busy pod while another one is free picks again, which is no retry.
		if !errors.Is(err, upstream.ErrBusy) || errors.Is(err, errTimeout) || ctx.Err() != nil {
			return attempt{pod: s.sent.pod, resp: resp, err: err}
		}
	}
}

// chooseAnswer returns the attempt whose result the visitor gets after a retry at another revision, and closes the
// other. It corrects the count of the first attempt by what the retry has shown.
func (s *sender) chooseAnswer(ctx context.Context, first, retry attempt, count *attemptCount) attempt {
	// The other revision may not know the visitor's session. Its redirect to the login, or its new session cookie,
	// would log the visitor out because of a missing favicon.
	keepsSession := isAsset(s.req.in) || (s.stickyID != "" && first.err == nil)

	isBetter := retry.err == nil && isBetterAnswer(s.req.in, first.resp, retry.resp)
	if isBetter && (!keepsSession || isSuccess(retry.resp)) {
		first.close()
		count.IsRetried = count.Example.Method != ""

		if keepsSession {
			retry.resp.Header.Del("Set-Cookie")
			s.sent.keepsCookie = true
		}

		return retry
	}

	// A failure that the other revision has, too, is dropped, or a client that keeps asking for a broken page would hold
	// up the release to which it happens to be assigned. Spread requests fail at both alike, and must count for both.
	isExcusable := count.Outcome == responses.Failed && !count.IsSpread && retry.pod != nil && !hasFoundNoPod(retry.err)
	if isExcusable && s.judgeAttempt(ctx, count.At, retry).Outcome >= responses.Failed {
		count.pod = nil
	}

	// The end of the request has also closed the connection of the first answer.
	if first.err != nil || ctx.Err() != nil {
		first.close()
		return retry
	}

	retry.close()
	s.sent.pod = first.pod
	s.retain(first.pod)

	return first
}

// retain keeps a pod from getting its stop signal, instead of the previous one. Callers must end with nil.
func (s *sender) retain(pod *upstream.Pod) {
	if pod != nil {
		pod.BeginAnswer()
	}

	if s.retained != nil {
		s.retained.EndAnswer()
	}

	s.retained = pod
}

// recordEnd notes what only the end of a response shows. err is why it has broken off, or nil.
func (s *sender) recordEnd(ctx context.Context, resp *http.Response, err error) {
	if s.isCallOpen && s.sent.retries == 0 {
		s.record(s.judgeAttempt(ctx, time.Now(), attempt{pod: s.sent.pod, resp: resp, err: err}))
	}

	if err != nil {
		return // a buffer may still read the body, and write the trailers
	}

	s.sent.grpcStatus = findGRPCStatus(resp)
	if o, reason := judgeAnswer(s.req, resp); o == responses.Failed {
		s.sent.fault = reason
	}
}

// canForgeIdentity reports whether the app of the picked pod trusts a header that was not removed from the request.
// That can happen if the rule has got another service since then, or the service another app.
func (s *sender) canForgeIdentity() bool {
	// pickPod has set the app. A rule that leads to a url has none, so no app can be deceived.
	app := api.Deref(s.picker.app)
	if app.target.App == "" || s.wasAdmittedFor(s.sent.backend, app) {
		return false
	}

	admitted := s.match.route
	for header, apps := range s.picker.proxy.table.Load().identity {
		isTrusted := header.namespace == admitted.namespace && apps[app.target.App]
		if isTrusted && !s.req.table.isIdentityHeader(admitted, header.name) {
			return true
		}
	}

	return false
}

// wasAdmittedFor reports whether the route of the request led to an app when the request arrived.
func (s *sender) wasAdmittedFor(b *backend, app backendApp) bool {
	route := s.match.route
	if s.req.table.hasIdentity[route.namespace] {
		return slices.Contains(route.apps, app.target.App)
	}

	// route.apps is kept current only in namespaces with identity headers. Elsewhere, the backend must have had this
	// app already in the table of the request.
	isOfRule := slices.ContainsFunc(s.match.rule.services, func(own share) bool { return own.backend == b.backendKey })

	return isOfRule && app.since <= s.req.table.version
}

// tryPod makes one attempt with the pod that was picked last.
func (s *sender) tryPod(ctx context.Context, out *http.Request, w upstream.Informer) (*http.Response, error) {
	s.retain(s.sent.pod)

	ctx, stopTimeout := withTimeout(ctx, s.match.rule.tryTimeout)

	resp, err := s.sent.pod.RoundTrip(ctx, out, s.match.rule.isHTTP2(s.req), w)
	if err != nil {
		s.retain(nil) // the request may be held next, and must not delay the stop of the pod whose successor it awaits
	}

	isInTime := stopTimeout()
	if isInTime {
		return resp, err
	}

	if err == nil {
		resp.Body.Close()
	}

	return nil, errors.Join(errTimeout, err)
}

// shouldRetry reports whether an attempt is repeated. hasOtherRevision means that another revision may answer instead.
// A request with side effects is repeated only if no pod has received it, because it could otherwise take effect twice
// (RFC 9110, 9.2.2).
func (r *rule) shouldRetry(out *http.Request, a attempt, hasOtherRevision bool, retries int) bool {
	hasRetryStatus := a.err == nil && r.Retry != nil && slices.Contains(r.Retry.Statuses, a.resp.StatusCode)
	hasFailed := a.err != nil || hasRetryStatus || hasOtherRevision

	isRepeatable := out.Body == nil && isSafeMethod(out.Method)
	isSafe := isRepeatable || errors.Is(a.err, upstream.ErrConnect)

	return hasFailed && isSafe && retries < r.retries
}

// followRoute replaces s.sent.backend if the routing table has dropped it while the request waited, for its login, its
// body or a sleeping app. The edge no longer updates the pods of such a backend, so the current rule picks another.
//
// Only the previous route has admitted the request. So it is refused if the new service may have other protections.
func (s *sender) followRoute() error {
	admitted := s.match.route

	current := s.picker.proxy.table.Load()
	if current == s.req.table || current.backends[s.sent.backend.backendKey] == s.sent.backend {
		return nil
	}

	next := current.routes[admitted.objectName]
	if next == nil || !admitted.hasSameProtections(next) {
		return errRouteChanged
	}

	i := slices.IndexFunc(next.rules, func(r *rule) bool { return r.key == s.match.rule.key && len(r.services) > 0 })
	if i < 0 {
		return errRouteChanged
	}

	s.picker.endDemand()
	s.sent.backend = current.backends[next.rules[i].pickService()]
	s.revision, s.isSpread = "", false

	return nil
}

// hasSameProtections reports whether a route differs from r only in its services and their ports. Any other
// setting counts as a protection, so that a new one cannot be forgotten.
func (r *route) hasSameProtections(next *route) bool {
	return reflect.DeepEqual(omitServices(r.source.Effective), omitServices(next.source.Effective))
}

// omitServices returns a spec whose rules have neither services nor ports.
func omitServices(spec api.RouteSpec) api.RouteSpec {
	rules := map[string]api.RoutePath{}

	for key, rule := range spec.Rules() {
		rule.Service = ""
		rule.Services = nil
		rule.Port = ""
		rules[key] = rule
	}

	spec.Service = ""
	spec.Defaults = nil // the rules have them
	spec.Paths = rules

	return spec
}

// podPicker finds pods for one request to a service, an auth service, a mirror or an error page.
type podPicker struct {
	proxy  *Proxy
	client netip.Addr
	meter  *demand.Meter // that counts the request; nil until beginDemand
	// app is that of the pod that was picked last, or nil for a url. Its backend may have another app by now.
	app *backendApp
}

func (p *Proxy) newPicker(client netip.Addr) podPicker { return podPicker{proxy: p, client: client} }

// pickPod returns a pod whose access rules allow the client.
func (p *podPicker) pickPod(b *backend, prefer upstream.Preference, failed []*upstream.Pod) (*upstream.Pod, error) {
	// The rule leads to a url instead of a service. Its backend has no app, and so no access rules.
	if b.outside != "" {
		p.app = nil
		return b.pods.Pick(upstream.Preference{}, nil), nil
	}

	pod, app := b.pick(prefer, failed)
	p.app = app

	switch {
	case app == nil:
		return nil, errServiceMissing
	case pod == nil && app.isPaused:
		return nil, errPaused
	case pod == nil:
		return nil, errNoReadyPods
	case !p.hasAccess(app, pod.Address.Port()):
		pod.Skip()
		return nil, errAccessDenied
	}

	return pod, nil
}

// mayReach applies the access rules before a pod is picked. It is false if they refuse the client on the ports of
// all pods. Without an app or ports there is nothing to check yet, and pickPod decides later.
func (p *podPicker) mayReach(b *backend) bool {
	app := b.app.Load()

	return app == nil || len(app.ports) == 0 || slices.ContainsFunc(app.ports, func(port uint16) bool {
		return p.hasAccess(app, port)
	})
}

func (p *podPicker) hasAccess(app *backendApp, port uint16) bool {
	return p.proxy.table.Load().access.Allows(p.client, app.clients, port)
}

// admitsEveryVisitor reports whether the access rules of the picked pod's app admit all clients outside the cluster.
func (p *podPicker) admitsEveryVisitor(port uint16) bool {
	// No list of particular networks has the address 0.0.0.0.
	return p.app == nil || p.proxy.table.Load().access.Allows(netip.IPv4Unspecified(), p.app.clients, port)
}
