package api

// LeaseAnswer is the response to POST /v1/nodes/{name}/lease: a run lease, without which the
// node must stop certain pods when it loses the control plane.
type LeaseAnswer struct {
	Duration Duration `json:"duration" doc:"Duration of the lease. It starts when the node sent the request."`
}
