package api

// LatencyBounds are the upper bounds of the buckets of Traffic.Latency, in milliseconds. One more bucket has the rest.
var LatencyBounds = [...]int{5, 10, 25, 50, 100, 250, 500, SlowMilliseconds, 2500, 5000, 10_000, 30_000}

// SlowMilliseconds is the duration above which a request counts as slow.
const SlowMilliseconds = 1000

// LongWaitSeconds is the time after which a request without an answer may hang. It is less than the 5 seconds after
// which many clients give up.
const LongWaitSeconds = 4

// Limits of the lists in the Traffic of one edge.
const (
	MaxTrafficPods  = 1024
	MaxTrafficPaths = 256
)

// Traffic has the requests of the last ResponseSeconds for one route, or for one app through all its routes, as their
// clients have seen them. It is not stored.
type Traffic struct {
	Total   RequestCount        `json:"total" doc:"All requests that have ended."`
	Latency []int               `json:"latency,omitempty" doc:"Numbers of answers by duration, without websockets and refusals of the edge: up to 5, 10, 25, 50, 100, 250 and 500 ms, up to 1, 2.5, 5, 10 and 30 s, and longer."`
	ByPod   []NamedRequestCount `json:"by_pod,omitempty" doc:"The requests by the pod that got them last."`
	Results []ResultCount       `json:"results,omitempty" doc:"The requests that have failed, were refused, slow or abandoned, or are still waiting."`
	ByPath  []ResultCount       `json:"by_path,omitempty" doc:"The commonest prefixes of the paths of those, with lower bounds for their numbers."`
	Served  []ServedCount       `json:"served,omitempty" doc:"Good answers for such prefixes, by pod."`

	AbandonedSeconds int `json:"abandoned_seconds,omitempty" doc:"Sum of the times for which the abandoned requests have waited."`
	WaitingSeconds   int `json:"waiting_seconds,omitempty" doc:"Age of the oldest request that is still waiting."`
}

// RequestCount is a number of requests.
type RequestCount struct {
	Requests  int `json:"requests" doc:"Number of requests, without those that the edge has redirected, or whose client has left within a second."`
	Failed    int `json:"failed" doc:"Those with a status of 500 or more, an error of a gRPC server, or a redirect to themselves."`
	Slow      int `json:"slow" doc:"Those whose answer took more than a second."`
	Refused   int `json:"refused,omitempty" doc:"Those with a 4xx status."`
	Abandoned int `json:"abandoned,omitempty" doc:"Those whose client has left before any answer."`
}

// Plus returns the requests of both.
func (c RequestCount) Plus(other RequestCount) RequestCount {
	c.Requests += other.Requests
	c.Failed += other.Failed
	c.Slow += other.Slow
	c.Refused += other.Refused
	c.Abandoned += other.Abandoned

	return c
}

// NamedRequestCount has the requests of one pod.
type NamedRequestCount struct {
	Name string `json:"name" doc:"The pod."`
	RequestCount
}

// ResultKind is what was wrong with a request.
type ResultKind string

// The kinds of results. A slow request can have a second one.
const (
	ResultFailed    ResultKind = "failed"
	ResultRefused   ResultKind = "refused"
	ResultSlow      ResultKind = "slow"
	ResultAbandoned ResultKind = "abandoned"
	ResultWaiting   ResultKind = "waiting" // for LongWaitSeconds or more
)

// RequestResult is how a request has gone wrong.
type RequestResult struct {
	Kind   ResultKind `json:"kind" doc:"failed, refused, slow, abandoned or waiting."`
	Status int        `json:"status,omitempty" doc:"Status of a failed or refused request."`
	Reason Reason     `json:"reason,omitempty" doc:"What its status does not tell, such as timeout or grpc_internal."`
	ByEdge bool       `json:"by_edge,omitempty" doc:"The edge has answered, and no pod."`
}

// DependsOnPath reports whether a request can have caused the result. If no pod takes it, any other fails as well.
func (r RequestResult) DependsOnPath() bool {
	return r.Kind != ResultFailed || !r.ByEdge || r.Reason == "timeout" || r.Reason == "pod_failed"
}

// ResultCount is the number of requests with one result.
type ResultCount struct {
	RequestResult
	Path  string `json:"path,omitempty" doc:"Prefix of their paths, if they are counted by that."`
	Count int    `json:"count" doc:"Number of requests."`
}

// ServedCount has the good answers of one pod for one prefix of paths.
type ServedCount struct {
	Pod   string `json:"pod" doc:"The pod."`
	Path  string `json:"path" doc:"The prefix."`
	Count int    `json:"count" doc:"Number of answers with a status below 400."`
	Slow  int    `json:"slow,omitempty" doc:"Those that took more than a second."`
}

// RecentRequests describes the requests of the last three minutes in an Explanation.
type RecentRequests struct {
	RequestCount
	Lines      []string `json:"lines" doc:"For people: these numbers, the latency, who has made the errors, and the path, pod or node that has most of them. Paths need the permission to read logs."`
	Incomplete []string `json:"incomplete,omitempty" doc:"Nodes whose requests are missing, because their edge did not answer, or is too old."`

	FailingPod string `json:"failing_pod,omitempty" doc:"Of the pods that still exist, the one with the most failed requests."`
}
