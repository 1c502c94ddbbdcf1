package app

import (
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// An app with scale.min = 0 falls asleep in two steps, so that no request is on its way to a pod that stops:
//
//	       idle                             no edge uses the pods, and it is still idle
//	awake ──────► sleeping, with its pods ──────────────────────────────────────────────► sleeping, without pods
//	  ▲                     │                                                                       │
//	  └─────────────────────┴──────────────── a request, or a rollout ◄─────────────────────────────┘
//
// Edges are the ingress proxies on the nodes, and the demand is what they have reported about requests. The endpoints
// of a sleeping app are draining, so edges hold new requests and ask for a wake. All state is in the status of the app,
// and in the edges.
//
// With scale.metric, the gauge must have been 0 for the idle time as well, and a value above 0 wakes the app. An
// unknown value does neither.

// sleepStep is whether an app sleeps after a plan.
type sleepStep struct {
	state      api.Sleep
	desired    int    // pods
	silentEdge string // a node that keeps the idle app awake, because its edge does not answer
	events     []api.Event
}

// planSleep lets an idle app fall asleep, or wakes it. awake is the number of pods that it needs unless it sleeps.
func planSleep(app *api.App, ro api.Rollout, awake int, s workload.State) sleepStep {
	if !app.Effective.CanSleep() {
		return sleepStep{desired: awake}
	}

	sleep := app.Status.Sleep
	step := sleepStep{state: sleep, desired: awake}
	demand := api.Deref(s.Demand)

	// The idle time also starts again with each wake and rollout, so a node that only pretends to have requests cannot
	// start pods more often than that.
	usedAt := workload.SelectLatest(demand.UsedAt, clock.Believe(sleep.WokeAt, s.Now), clock.Believe(ro.EndedAt, s.Now))
	isIdle := s.Demand != nil && demand.At.Sub(usedAt) >= app.Effective.Scale.Idle.D()

	if !app.Status.IsSleeping() {
		switch ready := workload.Ready(newPodSets(s.Pods, "").running()); {
		case !isIdle:
		case app.Effective.Metric() != nil && !s.Metric.IsIdleFor(app.Effective.Scale.Idle.D()):
		case ro.Phase != api.RolloutComplete || len(ready) == 0: // sleep would hide its problem
		case len(demand.Unreachable) > 0: // that edge may be serving requests
			step.silentEdge = demand.Unreachable[0]
		default:
			step.state.Since = s.Now
			step.state.Node = slices.MinFunc(ready, workload.CompareAge).Spec.Node // a wake prefers its cached images
			why := describeIdleness(app.Effective)
			step.events = []api.Event{api.NewEvent(eventSource, api.ReasonSleeping, "%s", why)}
		}

		return step
	}

	wake := func(why string) {
		step.state.Since = time.Time{}
		step.state.WokeAt = s.Now
		step.events = []api.Event{api.NewEvent(eventSource, api.ReasonResumed, "%s", why)}
	}

	switch {
	case ro.Phase != api.RolloutComplete:
		wake("a rollout must show that its pods start")
	case s.Metric.HasWork():
		wake(app.Effective.Metric().Name + " is above 0")
	case app.Status.Wake.Equal(sleep.Since): // Wake repeats Since, so a late one cannot end the next sleep
		wake("a request has arrived")
	case app.Status.Desired == 0: // it has given up its pods, so no measurement matters any more
		step.desired = 0
	case !demand.At.After(clock.Believe(sleep.Since, s.Now)):
		// Wait: requests may have arrived between this measurement and the sleep.
	case len(demand.Unreachable) > 0:
		wake("the edge of node " + demand.Unreachable[0] + " does not answer")
	case !isIdle:
		wake("a request has arrived")
	case !demand.HasPods: // all edges would hold the next request
		step.desired = 0
	}

	return step
}

// describeIdleness returns why an app falls asleep.
func describeIdleness(spec api.AppSpec) string {
	if metric := spec.Metric(); metric != nil {
		return metric.Name + " was 0 for " + string(spec.Scale.Idle)
	}

	return "no request for " + string(spec.Scale.Idle)
}
