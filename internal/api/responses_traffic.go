package api

// LatencyBounds are the upper bounds of the buckets of Traffic.Latency, in milliseconds. One more bucket has the rest.
var LatencyBounds = [...]int{5, 10, 25, 50, 100, 250, 500, SlowMilliseconds, 2500, 5000, 10_000, 30_000}

// SlowMilliseconds is the duration above which a request counts as slow.
const SlowMilliseconds = 1000

// MaxTrafficPods limits the pods in the Traffic of one edge.
const MaxTrafficPods = 1024

// Traffic has the requests of the last ResponseSeconds for one route, or for one app through all its routes, as their
// clients have seen them. It is not stored.
type Traffic struct {
	Total   RequestCount            `json:"total" doc:"All requests."`
	Latency []int                   `json:"latency,omitempty" doc:"Numbers of requests by duration, without websockets: up to 5, 10, 25, 50, 100, 250 and 500 ms, up to 1, 2.5, 5, 10 and 30 s, and longer."`
	ByPod   []NamedRequestCount     `json:"by_pod,omitempty" doc:"The requests by the pod that got them last."`
	ByPath  []NamedRequestCount     `json:"by_path,omitempty" doc:"The commonest prefixes of paths that have failed or were slow, with lower bounds for these two numbers. It does not count other requests."`
	Errors  []CountedRequestFailure `json:"errors,omitempty" doc:"The failed requests by their result."`
}

// RequestCount is a number of requests.
type RequestCount struct {
	Requests int `json:"requests" doc:"Number of requests, without those that the edge has refused or redirected."`
	Failed   int `json:"failed" doc:"Those with a status of 500 or more, an error of a gRPC server, a redirect to themselves, or no response."`
	Slow     int `json:"slow" doc:"Those that took more than a second."`
}

// Plus returns the requests of both.
func (c RequestCount) Plus(other RequestCount) RequestCount {
	c.Requests += other.Requests
	c.Failed += other.Failed
	c.Slow += other.Slow

	return c
}

// NamedRequestCount has the requests of one pod or path.
type NamedRequestCount struct {
	Name string `json:"name" doc:"The pod or path."`
	RequestCount
}

// RequestFailure is how a request has failed.
type RequestFailure struct {
	Status int    `json:"status" doc:"Status of the response."`
	Reason Reason `json:"reason,omitempty" doc:"Why it has failed if its status does not tell, such as timeout or grpc_internal."`
	ByEdge bool   `json:"by_edge,omitempty" doc:"The edge has made the error, and no pod."`
}

// CountedRequestFailure is the number of requests that have failed in one way.
type CountedRequestFailure struct {
	RequestFailure
	Count int `json:"count" doc:"Number of requests."`
}

// RecentRequests describes the requests of the last three minutes in an Explanation.
type RecentRequests struct {
	RequestCount
	Lines      []string `json:"lines" doc:"For people: these numbers, the latency, who has made the errors, and the path, pod or node that has most of them. Paths need the permission to read logs."`
	Incomplete []string `json:"incomplete,omitempty" doc:"Nodes whose requests are missing, because their edge did not answer, or is too old."`

	FailingPod string `json:"failing_pod,omitempty" doc:"Of the pods that still exist, the one with the most failed requests."`
}
