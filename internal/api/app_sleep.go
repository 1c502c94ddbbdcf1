package api

import (
	"slices"
	"strings"
	"time"
)

// Sleep is the state of an app with scale.min = 0.
type Sleep struct {
	Since  time.Time `json:"since,omitzero" doc:"Since when the app sleeps. Edges hold its requests. Its pods stop when no edge uses them any more. Missing while it is awake."`
	WokeAt time.Time `json:"woke_at,omitzero" doc:"When its last sleep ended."`
	Node   string    `json:"node,omitempty" doc:"Node of one of the pods that it had when it last fell asleep."`
}

// IsSleeping reports whether the app has no pods for requests because it is idle.
func (s *AppStatus) IsSleeping() bool { return !s.Sleep.Since.IsZero() }

// DesiredAwake is like DesiredResumed, but also counts the pods that a sleeping app has when it wakes. Their volumes
// are in use.
func DesiredAwake(a *App) int {
	if a.Effective.Scale == nil {
		return DesiredResumed(a)
	}

	return max(a.Status.Desired, a.Effective.Scale.MinAwake())
}

// PodWake marks a pod for which requests wait.
type PodWake struct {
	Node string `json:"node,omitempty" doc:"Node that the scheduler prefers, because it has had the images."`
}

// WakeRequest is the body of POST /v1/nodes/{name}/wake: the edge of a node holds requests for services
// without a ready pod.
type WakeRequest struct {
	Services []Ref `json:"services" doc:"Services whose apps must wake, at most 64."`
}

// MaxWakes is the maximum number of services in a WakeRequest.
const MaxWakes = 64

// Demand describes the requests of a service that pass one edge, or all of them. It is not stored.
type Demand struct {
	Namespace   string `json:"namespace"`
	Service     string `json:"service"`
	Open        int    `json:"open,omitempty" doc:"Number of open requests, including websockets and those that wait for a pod."`
	Average     int    `json:"average,omitempty" doc:"Average of open in the last seconds, in thousandths."`
	IdleSeconds int    `json:"idle_seconds,omitempty" doc:"Time for which no request has been open. An edge counts at most since its start."`
	HasPods     bool   `json:"has_pods,omitempty" doc:"An edge would send the next request to a pod."`
}

// Plus returns the demand of two edges or services together. It has the name of d.
func (d Demand) Plus(other Demand) Demand {
	d.Open += other.Open
	d.Average += other.Average
	d.IdleSeconds = min(d.IdleSeconds, other.IdleSeconds)
	d.HasPods = d.HasPods || other.HasPods

	return d
}

// DemandAnswer is the response to GET /v1/demand.
type DemandAnswer struct {
	Items       []Demand `json:"items" doc:"Demand for the services in routes whose apps have scale.requests or scale.min = 0."`
	Unreachable []string `json:"unreachable,omitempty" doc:"Nodes whose edge may serve requests, and did not respond."`
}

// ListWokenServices returns the services whose apps the requests of a route wake and keep awake: its targets, and
// those of forward auth. Mirrors and error pages are not among them.
func ListWokenServices(r *Route) (services []Ref) {
	for _, rule := range r.Effective.Rules() {
		for name, weight := range rule.Weights() {
			if weight > 0 {
				services = append(services, Services.Ref(r.Meta.Namespace, name))
			}
		}

		if auth := Deref(rule.Auth); auth.Service != "" {
			services = append(services, auth.ServiceRef(r.Meta.Namespace))
		}
	}

	slices.SortFunc(services, func(a, b Ref) int { return strings.Compare(a.String(), b.String()) })

	return slices.Compact(services)
}

// NewNoRouteWarning returns the warning for an app that follows the demand, although no route leads to it.
func NewNoRouteWarning(app *App) PlanWarning {
	w := PlanWarning{
		Reason:  WarnNoRoute,
		Path:    "spec.scale.requests",
		Summary: "No route leads to app " + app.Meta.Name,
		Message: "Only requests through a route count for scale.requests. Connections to its services do not. " +
			"Add a route to one of its services, or scale by cpu or memory.",
	}

	if app.Effective.CanSleep() && app.Effective.Metric() == nil {
		w.Path = "spec.scale.min"
		w.Message = "With scale.min = 0 the app sleeps, and only requests through a route wake it. " +
			"Connections to its services do not. Add a route to one of its services, or set min = 1."
	}

	return w
}
