package api

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"
)

// ReasonRequestsFailed is the cause of a rollout whose revision fails more requests than the previous one, and of a
// route that keeps failing them.
const ReasonRequestsFailed Reason = "requests_failed"

// ResponseSeconds is the number of seconds for which edges remember the results of requests.
const ResponseSeconds = 180

// RouteSeconds is the shortest time over which a route is judged. Edges preselect the failing routes by it.
const RouteSeconds = 30

// RouteErrorPercent is the share of its requests above which a route is failing. The alert RouteErrors in
// examples/monitoring/rules.yml has the same.
const RouteErrorPercent = 5

// ExceedsRouteErrors reports whether more than RouteErrorPercent of some requests have failed.
func ExceedsRouteErrors(failed, requests int) bool { return 100*failed > RouteErrorPercent*requests }

// MaxResponsesObjects limits the objects of a ResponsesQuery, and the failing routes that one edge names.
const MaxResponsesObjects = 100

// ResponsesQuery is the query of GET /v1/responses.
type ResponsesQuery struct {
	Objects     []Ref // apps and routes
	ListFailing bool  // asks for ResponsesAnswer.Failing
	WithTraffic bool  // asks an edge for ResponsesAnswer.Traffic of the first object
}

// Encode returns the parameters of the request.
func (q ResponsesQuery) Encode() url.Values {
	params := url.Values{}
	for _, ref := range q.Objects {
		params.Add(strings.ToLower(ref.Kind), ref.Namespace+"/"+ref.Name)
	}

	if q.ListFailing {
		params.Set("failing", "true")
	}

	if q.WithTraffic {
		params.Set("traffic", "true")
	}

	return params
}

// ParseResponsesQuery is the inverse of Encode, but has each object once, so that none counts twice. Its errors
// are BadRequest.
func ParseResponsesQuery(params url.Values) (q ResponsesQuery, err error) {
	q.ListFailing = params.Get("failing") == "true"
	q.WithTraffic = params.Get("traffic") == "true"

	for _, kind := range []string{Apps.Name, Routes.Name} {
		param := strings.ToLower(kind)
		for _, id := range slices.Compact(slices.Sorted(slices.Values(params[param]))) {
			namespace, name, ok := strings.Cut(id, "/")
			if !ok {
				return q, Errorf(BadRequest, "%s must be NAMESPACE/NAME, got %.80q", param, id)
			}

			q.Objects = append(q.Objects, Ref{Kind: kind, Namespace: namespace, Name: name})
		}
	}

	if n := len(q.Objects); n > MaxResponsesObjects {
		return q, Errorf(BadRequest, "app and route must have at most %d values, got %d", MaxResponsesObjects, n)
	}

	return q, nil
}

// ResponsesAnswer is the response to GET /v1/responses, of one edge or of all. It is not stored.
type ResponsesAnswer struct {
	Items       []Responses `json:"items" doc:"One item for each app of a route, and for each revision of an app, if it has had requests."`
	Failing     []Ref       `json:"failing,omitempty" doc:"Routes for which more than 5% of the recent requests have failed at one edge or more."`
	Unreachable []string    `json:"unreachable,omitempty" doc:"Nodes whose edge may serve requests, and did not respond."`
	HasTraffic  bool        `json:"has_traffic,omitempty" doc:"Only from one edge: it has had a request for any route in the last three minutes."`
	Traffic     *Traffic    `json:"traffic,omitempty" doc:"Only from one edge: details about the requests of the first object."`
}

// Responses has the results of the recent requests of a route to one app, or of one revision of an app.
type Responses struct {
	Object      Ref             `json:"object" doc:"The app or route."`
	Revision    string          `json:"revision,omitempty" doc:"Revision of an app's pods. Missing for a route."`
	App         string          `json:"app,omitempty" doc:"Only for a route: app that has got these requests. Missing for those that have reached no app."`
	Seconds     []ResponseCount `json:"seconds" doc:"The seconds with requests among the last 180, newest first."`
	LastFailure FailedRequest   `json:"last_failure,omitzero" doc:"The newest request that has failed."`

	LastClientError    FailedRequest `json:"last_miss,omitzero" doc:"The newest one with a client error."`
	LastRetried        FailedRequest `json:"last_retried,omitzero" doc:"Only for an app: the newest request that another revision has answered in place of this one."`
	UnavailableSeconds int           `json:"unavailable_seconds,omitempty" doc:"Only for an app: longest time for which a pod has had requests, and has never given another answer than 503. Rounded up."`
}

// ResponseCount has the requests of one second.
type ResponseCount struct {
	Age      int `json:"age" doc:"Number of seconds before the current one."`
	Requests int `json:"requests" doc:"Number of requests with a result."`
	Failed   int `json:"failed,omitempty" doc:"Those with a status of 500 or more, an error of a gRPC server, a redirect to themselves, or no response."`

	ClientErrors int `json:"missed,omitempty" doc:"Those with a 4xx status, or a gRPC error that a client can cause."`
	Unprovoked   int `json:"unprovoked,omitempty" doc:"Only for a route: failed requests that no client can have provoked, because the same request has succeeded before, it was for the home page, or no pod took it."`
	AfterSuccess int `json:"after_success,omitempty" doc:"Only for a route: failed requests of a client whose previous request had a status below 400."`
	Spread       int `json:"spread,omitempty" doc:"Only for an app: requests from an address that sends so many that it is taken for a proxy."`
	SpreadFailed int `json:"spread_failed,omitempty" doc:"Those that have failed. They have no bit in failed_clients, because nobody could aim them at a revision."`
	Retried      int `json:"retried,omitempty" doc:"Only for an app: requests that this revision has failed, or whose asset it lacks, and that another one has answered."`

	// These are bit sets, so that they can be merged over seconds and edges. The number of set bits is a lower bound
	// for the number of different clients or paths.
	Clients       int `json:"clients,omitempty" doc:"A bit for the hash of each client."`
	FailedClients int `json:"failed_clients,omitempty" doc:"A bit for the hash of each client whose request has failed."`
	FailedPaths   int `json:"failed_paths,omitempty" doc:"A bit for the hash of the first segment of each path that has failed. All are set if the failure concerns the whole site."`
}

// Plus returns the requests of both. It has the age of c.
func (c ResponseCount) Plus(other ResponseCount) ResponseCount {
	c.Requests += other.Requests
	c.Failed += other.Failed
	c.ClientErrors += other.ClientErrors
	c.Unprovoked += other.Unprovoked
	c.AfterSuccess += other.AfterSuccess
	c.Spread += other.Spread
	c.SpreadFailed += other.SpreadFailed
	c.Retried += other.Retried
	c.Clients |= other.Clients
	c.FailedClients |= other.FailedClients
	c.FailedPaths |= other.FailedPaths

	return c
}

// FailedRequest is an example of the requests that fail.
type FailedRequest struct {
	Age    int    `json:"age,omitempty" doc:"Number of seconds before the current one."`
	Method string `json:"method,omitempty"`
	Path   string `json:"path,omitempty" doc:"Start of the path, without the query."`
	Status int    `json:"status,omitempty" doc:"Status of the response. Missing if the request has a reason."`
	Reason Reason `json:"reason,omitempty" doc:"Why it has failed if its status does not tell, such as connection_refused, timeout or grpc_internal."`
	App    string `json:"app,omitempty" doc:"App for which the request was meant."`
	Pod    string `json:"pod,omitempty" doc:"Pod to which it was sent."`
}

// Reasons of a FailedRequest on which decisions depend. The others are those of the access log.
const (
	ReasonConnectionRefused Reason = "connection_refused" // its pod does not listen on the port
	ReasonNoReadyPods       Reason = "no_ready_pods"      // its service has no pod for it
	ReasonNoAnswer          Reason = "no_answer"          // its client has given up after LongWaitSeconds or more
)

// String returns the request and its result, such as "GET /cart: 500".
func (r FailedRequest) String() string {
	return fmt.Sprintf("%s %s: %s", r.Method, r.Path, cmp.Or(r.Reason.Words(), fmt.Sprint(r.Status)))
}

// FailurePart is the status part of routes that has RouteFailures.
const FailurePart = "failure"

// RouteFailures has the failure of the first app by name, and those of the others. It is zero if none fails.
type RouteFailures struct {
	RouteFailure

	Others []RouteFailure `json:"others,omitempty" doc:"Failures of the route's other apps, if several fail."`
}

// RouteFailure reports that an app keeps failing more than RouteErrorPercent of the requests that a route sends to it.
type RouteFailure struct {
	Since   time.Time `json:"since,omitzero" doc:"When the cluster has noticed it."`
	App     string    `json:"app,omitempty" doc:"App that fails the requests. Missing if they reach no app."`
	Reason  Reason    `json:"reason,omitempty" doc:"Why the last failed request had got no response by then, such as no_ready_pods. Missing if a pod has answered it."`
	Message string    `json:"message,omitempty" doc:"Numbers of that time, and the result of that request, for people."`
	Partial bool      `json:"partial,omitempty" doc:"More than 5% of the requests fail, but not most of them."`

	Generation int64 `json:"generation,omitempty" doc:"Generation of that app whose rollout had just ended, and is the likely cause."`
}

// ListFailures returns a failure for each app that keeps failing requests of the route, sorted by app. The one for
// which no app is to blame has no App.
func (s RouteStatus) ListFailures() []RouteFailure {
	if s.Failure.Since.IsZero() {
		return nil
	}

	return append([]RouteFailure{s.Failure.RouteFailure}, s.Failure.Others...)
}
