//go:build linux

package edge

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"syscall"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/limit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/responses"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

// ReadResponses returns how the recent requests of routes and apps have ended.
func (p *Proxy) ReadResponses(query api.ResponsesQuery) api.ResponsesAnswer {
	return p.responses.Read(query)
}

// recordAttempt counts the result of an attempt for the revision of its pod, if it says something about that.
func (s *sender) recordAttempt(ctx context.Context, began time.Time, resp *http.Response, err error) {
	// Revisions are comparable only by requests whose pod was chosen at random. Otherwise one client could stick to a
	// new pod, and send it requests that fail everywhere. A retry is one that has failed already.
	pod := s.sent.pod
	if pod.ID == s.stickyID || s.sent.retries > 0 || s.sent.backend.outside != "" {
		return
	}

	var failure *responses.Failure

	switch failed := classify(ctx, err, s.req.body, s.sent.backend); {
	case failed == nil && resp.StatusCode >= http.StatusInternalServerError:
		failure = describeFailure(s.req, s.sent, resp.StatusCode, "")
	case failed == nil:
	case errors.Is(err, syscall.ECONNREFUSED):
		failure = describeFailure(s.req, s.sent, 0, api.ReasonConnectionRefused)
	case failed.status < http.StatusInternalServerError, upstream.IsOutOfReach(err):
		return // the fault of the client, or of a node
	default:
		failure = describeFailure(s.req, s.sent, 0, api.Reason(failed.reason))
	}

	s.picker.proxy.responses.Add(s.sent.backend.appRef(), pod.Revision, began, failure)
}

// recordResponse counts a request that has ended for its route. status is what a pod has answered, unless failed is
// set.
func (p *Proxy) recordResponse(route *route, req *request, sent delivery, status int, failed *failure) {
	ref := api.Routes.Ref(route.namespace, route.name)

	switch {
	case failed == errNoReadyPods: // the app has a problem of its own, or no replicas as declared
		failure := describeFailure(req, sent, 0, api.Reason(failed.reason))
		p.responses.Add(sent.backend.appRef(), "", time.Now(), failure)
	case failed != nil && failed != errDraining && failed.status >= http.StatusInternalServerError:
		failure := describeFailure(req, sent, 0, api.Reason(failed.reason))

		// A client can choose a request that takes too long, or that breaks the connection.
		failure.IsGeneral = failure.IsGeneral || (failed != errTimeout && failed.reason != errPodFailed.reason)
		p.responses.Add(ref, "", time.Now(), failure)
	case failed != nil || sent.backend == nil: // redirects and refusals of the edge say nothing about the site
	case status >= http.StatusInternalServerError:
		p.responses.Add(ref, "", time.Now(), describeFailure(req, sent, status, ""))
	default:
		p.responses.Add(ref, "", time.Now(), nil)
	}
}

// describeFailure returns a request that has failed with a status or for a reason. It omits the query, which often
// contains tokens.
func describeFailure(req *request, sent delivery, status int, reason api.Reason) *responses.Failure {
	failure := &responses.Failure{Client: limit.ClientKey(req.client)}
	failure.Method = req.in.Method
	failure.Path = req.in.URL.EscapedPath()
	failure.Status = status
	failure.Reason = reason
	failure.IsGeneral = strings.Trim(failure.Path, "/") == ""

	if sent.backend != nil {
		failure.App = sent.backend.appName()
	}

	if sent.pod != nil {
		failure.Pod = sent.pod.Name
	}

	return failure
}
