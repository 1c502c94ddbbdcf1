//go:build linux

package edge

import (
	"context"
	"errors"
	"net/http"
	"slices"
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
	answer := p.responses.Read(query)

	apps := map[api.Ref]bool{}
	for _, ref := range query.Objects {
		if ref.Kind == api.Apps.Name {
			apps[ref] = true
		}
	}

	if len(apps) == 0 {
		return answer
	}

	// The table has no index by app, because a service can get another app without a new table.
	for _, b := range p.table.Load().backends {
		if b.outside != "" || !apps[b.appRef()] {
			continue
		}

		for _, pod := range b.pods.List() {
			if silence := pod.CheckSilence(); silence != (api.Silence{}) {
				answer.Items = addSilence(
					answer.Items,
					api.Responses{Object: b.appRef(), Revision: pod.Revision, Silence: silence},
				)
			}
		}
	}

	return answer
}

// addSilence adds the silence of one pod, which is how long it has refused or not answered requests, to the item of its
// revision.
func addSilence(items []api.Responses, pod api.Responses) []api.Responses {
	for i, item := range items {
		if item.Object == pod.Object && item.Revision == pod.Revision {
			items[i].Silence = item.Silence.Plus(pod.Silence)
			return items
		}
	}

	return slices.Insert(items, 0, pod) // at the front, because servers accept only the first revisions of an app
}

// recordAttempt counts the result of an attempt for the revision of its pod, unless the result says nothing about that
// revision.
func (s *sender) recordAttempt(ctx context.Context, began time.Time, resp *http.Response, err error) {
	// Revisions are compared on randomly assigned requests. A retry is not one, because it has already failed at
	// another pod. A target outside the cluster has no revision.
	if s.sent.retries > 0 || s.sent.backend.outside != "" {
		return
	}

	result := responses.Request{At: began, Client: limit.ClientKey(s.req.client), IsSticky: s.sent.pod.ID == s.stickyID}

	switch failed := classify(ctx, err, s.req.body, s.sent.backend); {
	case failed == nil && isServerError(resp.StatusCode):
		result.Failure = describeFailure(s.req, s.sent, resp.StatusCode, "")
	case failed == nil:
	case errors.Is(err, syscall.ECONNREFUSED):
		result.Failure = describeFailure(s.req, s.sent, 0, api.ReasonConnectionRefused)
	case !isServerError(failed.status), upstream.IsOutOfReach(err):
		return // the fault of the client, or of a node
	default:
		result.Failure = describeFailure(s.req, s.sent, 0, api.Reason(failed.reason))
	}

	s.picker.proxy.responses.Add(s.sent.backend.appRef(), s.sent.pod.Revision, result)
}

// recordResponse counts a request that has ended for its route. status is what a pod has answered, unless failed is
// set.
func (p *Proxy) recordResponse(route *route, req *request, sent delivery, status int, failed *failure) {
	result := responses.Request{At: time.Now(), Client: limit.ClientKey(req.client), URL: req.in.RequestURI}

	switch {
	// errDraining is a deliberate 503 from a node that is being drained or stopped, and no fault of the route.
	case failed != nil && failed != errDraining && isServerError(failed.status):
		result.Failure = describeFailure(req, sent, 0, api.Reason(failed.reason))

		// A general failure counts for all paths of the route. Timeouts and broken connections are not general, because
		// a client can cause them by its choice of request.
		if failed != errTimeout && failed.reason != errPodFailed.reason {
			result.Failure.IsGeneral = true
		}
	case failed != nil || sent.backend == nil:
		return // redirects and refusals of the edge say nothing about the site
	case isServerError(status):
		result.Failure = describeFailure(req, sent, status, "")
	}

	p.responses.Add(api.Routes.Ref(route.namespace, route.name), "", result)

	// No pod was tried, so recordAttempt has not counted this for the app. Without a pod, the revision is empty.
	if failed == errNoReadyPods { // an outage of the previous version, which its repair need not match
		p.responses.Add(sent.backend.appRef(), "", result)
	}
}

// isServerError reports whether a status is the fault of the server. Two of the 5xx answer an unknown method or
// version, which any client can send.
func isServerError(status int) bool {
	return status >= http.StatusInternalServerError &&
		status != http.StatusNotImplemented && status != http.StatusHTTPVersionNotSupported
}

// describeFailure returns a request that has failed with a status or for a reason. It omits the query, which often
// contains tokens.
func describeFailure(req *request, sent delivery, status int, reason api.Reason) *responses.Failure {
	failure := &responses.Failure{}
	failure.Method = req.in.Method
	failure.Path = req.in.URL.EscapedPath()
	failure.Status = status
	failure.Reason = reason

	// A failing home page is enough to call the route failing (decision 111). With another method or a query, the
	// client could have provoked the failure.
	isVisit := req.in.Method == http.MethodGet || req.in.Method == http.MethodHead
	failure.IsGeneral = isVisit && failure.Path == "/" && req.in.URL.RawQuery == ""

	if sent.backend != nil {
		failure.App = sent.backend.appName()
	}

	if sent.pod != nil {
		failure.Pod = sent.pod.Name
	}

	return failure
}
