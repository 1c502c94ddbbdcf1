package api

// RouteEdges is the response to GET …/routes/{name}/edges. It says which edges serve the current
// revision of a route. Nodes that are dead, have left or are confirmed to be off are left out.
type RouteEdges struct {
	Revision int64         `json:"revision" doc:"Revision of the route for which the edges were asked."`
	Serving  []string      `json:"serving,omitempty" doc:"Nodes that serve this revision or a later one, with its certificate and its ACME challenges."`
	Pending  []EdgeProblem `json:"pending,omitempty" doc:"Nodes that do not serve it yet."`
	Failing  []EdgeProblem `json:"failing,omitempty" doc:"Nodes that cannot serve it until an operator acts."`

	Disconnected []string `json:"disconnected,omitempty" doc:"Nodes that are alive without their agent. They may serve an earlier revision, and the request does not wait for them."`
}

// EdgeProblem says why a node does not serve a route.
type EdgeProblem struct {
	Node    string `json:"node,omitempty" doc:"Name of the node."`
	Reason  Reason `json:"reason,omitempty" doc:"Type of the problem, such as port_unavailable."`
	Message string `json:"message,omitempty" doc:"Description and fix for people."`
}

// Reasons why a node does not serve a route.
const (
	ReasonEdgeOutdated        Reason = "edge_outdated"    // the route or its certificate has not reached the edge
	ReasonEdgeUnreachable     Reason = "edge_unreachable" // the agent or the edge does not answer
	ReasonEdgePortUnavailable Reason = "port_unavailable" // another program uses port 80 or 443
)

// IsLasting reports whether the problem stays until an operator acts.
func (p EdgeProblem) IsLasting() bool {
	return p.Reason == ReasonEdgePortUnavailable || p.Reason == ReasonUnknownField
}
