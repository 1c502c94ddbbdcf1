package api

import "time"

// ClusterStatus is the response to GET /v1/status. It has only what the caller may read.
type ClusterStatus struct {
	Problems   []Finding     `json:"problems" doc:"Current problems. Those of the cluster and its machines come first."`
	States     []ObjectState `json:"states,omitempty" doc:"Objects that are not healthy. A readable object that is missing here is healthy."`
	Notes      []Finding     `json:"notes,omitempty" doc:"What a team should know, although nothing is broken."`
	NotChecked []string      `json:"not_checked,omitempty" doc:"What the caller may not read, such as nodes, or apps outside of shop."`
	Bypasses   []Bypass      `json:"bypasses,omitempty" doc:"Only with bypasses=true: ways around the protections of routes. They are no problems, because they may be wanted."`
}

// ObjectState is the state of an object that is not healthy.
type ObjectState struct {
	Object   Ref       `json:"object" doc:"The object."`
	State    string    `json:"state" doc:"The same state as in its explanation." enum:"failing,degraded,progressing,waiting,paused,deleting"`
	Activity string    `json:"activity,omitempty" doc:"Only if it is degraded or failing: that it is also paused, in a rollout or run, or waits for a user." enum:"progressing,waiting,paused,deleting"`
	Reason   Reason    `json:"reason,omitempty" doc:"Type of its worst problem, or what it waits for."`
	Since    time.Time `json:"since,omitzero" doc:"When that problem began, if that is known."`
	WaitsFor []string  `json:"waits_for,omitempty" doc:"Nodes with a problem for which an app waits. Only for callers who may read nodes."`
}

// BypassKind says who gets around a protection of a route, and how.
type BypassKind string

// The kinds of a Bypass.
const (
	BypassByRule    BypassKind = "rule"    // visitors, by a rule that drops the allow or deny of another one
	BypassByService BypassKind = "service" // outside clients, by a node port or an external address
	BypassByPods    BypassKind = "pods"    // the pods of all namespaces, by connecting to the app
)

// Bypass is a way around a protection of a route.
type Bypass struct {
	Kind    BypassKind `json:"kind" doc:"What leads around the protection." enum:"rule,service,pods"`
	Route   Ref        `json:"route" doc:"Route with the protection."`
	Rule    string     `json:"rule,omitempty" doc:"Only for rule: the field of the rule."`
	Service Ref        `json:"service,omitzero" doc:"Only for service: the service with a node port or an external address."`
	App     Ref        `json:"app,omitzero" doc:"Only for pods: the app to which other namespaces can connect."`
	Fix     string     `json:"fix" doc:"What the rule lacks, what to remove, or HCL for the namespace."`
}
