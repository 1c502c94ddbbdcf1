package api

// Limits of AppliedReport.Pending.
const (
	MaxPendingPods = 1000
	MaxUIDLength   = 64
)

// AppliedProtocol is the protocol to which a server upgrades GET /v1/applied in the tunnel of a node. The server
// sends a line with each revision that it waits for. The node sends lines with an AppliedReport: at first, until it
// has that revision, and whenever its pending pods change.
const AppliedProtocol = "clusterd-applied"

// AppliedReport acknowledges the endpoints that the service proxy of a node has applied.
type AppliedReport struct {
	Revision int64    `json:"revision" doc:"All endpoint changes up to this revision are applied."`
	Pending  []string `json:"pending,omitempty" doc:"UIDs of the pods that get no new requests from the node's edge, but have not answered all earlier ones, and of those that clients of its resolver may have cached. At most 1000."`
}

// DrainedAnswer is the response to GET …/pods/{name}/drained.
type DrainedAnswer struct {
	Drained bool     `json:"drained" doc:"No node sends new connections to the pod."`
	Waiting []string `json:"waiting,omitempty" doc:"Nodes that may still send new connections to it."`
	Pending []string `json:"pending,omitempty" doc:"Nodes whose edges have requests that the pod has not answered, or whose DNS answers with its address have not expired."`
}

// ServedAnswer is the response to GET …/served of a service or an app.
type ServedAnswer struct {
	Served  bool     `json:"served" doc:"The nodes route to the current endpoints, and resolve their names."`
	Waiting int      `json:"waiting,omitempty" doc:"Number of nodes that have not acknowledged the endpoints. 0 if the leader has not written them yet."`
	Nodes   []string `json:"nodes,omitempty" doc:"The first 5 of these nodes, if the caller may read the pods of the namespace."`
}
