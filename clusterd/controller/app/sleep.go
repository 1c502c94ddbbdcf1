package app

import (
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// An app with scale.min = 0 falls asleep in two steps, so that no request is on its way to a pod that stops:
//
//	       idle                             no edge uses the pods, and it is still idle
//	awake ──────► sleeping, with its pods ──────────────────────────────────────────────► sleeping, without pods
//	  ▲                     │                                                                       │
//	  └─────────────────────┴──────────────── a request, or a rollout ◄─────────────────────────────┘
//
// The endpoints of a sleeping app are draining, so edges hold new requests and ask for a wake. All state is in the
// status of the app, and in the edges.

// planSleep lets an idle app fall asleep, or wakes it. The desired number of pods is that of the awake app before.
// silentEdge is a node that keeps an idle app awake, because its edge does not answer.
func (p *Plan) planSleep(app *api.App, s workload.State) (silentEdge string) {
	st := &p.Status
	st.Unrouted = s.IsUnrouted

	switch {
	case !app.Effective.CanSleep():
		st.Sleep = api.Sleep{}
	case !st.IsSleeping():
		return p.fallAsleep(app, s)
	case st.Rollout.Phase != api.RolloutComplete:
		p.wake(s.Now, "a rollout must show that its pods start")
	case st.Wake.Equal(st.Sleep.Since):
		p.wake(s.Now, "a request has arrived")
	case app.Status.Desired == 0:
		st.Desired = 0
	default:
		p.confirmSleep(app, s)
	}

	return ""
}

// fallAsleep begins the sleep of an idle app. One whose rollout is not complete, or that has no ready pod, stays
// awake: sleep would hide its problem.
func (p *Plan) fallAsleep(app *api.App, s workload.State) (silentEdge string) {
	ready := workload.Ready(newPodSets(s.Pods, "").running())
	if p.Status.Rollout.Phase != api.RolloutComplete || len(ready) == 0 || !p.isIdle(app, s) {
		return ""
	}

	if unreachable := s.Demand.Unreachable; len(unreachable) > 0 {
		return unreachable[0]
	}

	p.Status.Sleep.Since = s.Now
	p.Status.Sleep.Node = slices.MinFunc(ready, workload.CompareAge).Spec.Node
	p.addEvent(api.ReasonSleeping, "no request for %s", app.Effective.Scale.Idle)

	return ""
}

// confirmSleep gives up the pods when all edges have reported that they do not use them any more.
func (p *Plan) confirmSleep(app *api.App, s workload.State) {
	demand := s.Demand

	switch {
	case demand == nil || !demand.At.After(p.Status.Sleep.Since): // waits for the next measurement
	case len(demand.Unreachable) > 0:
		p.wake(s.Now, "the edge of node "+demand.Unreachable[0]+" does not answer")
	case !p.isIdle(app, s):
		p.wake(s.Now, "a request has arrived")
	case !demand.HasPods:
		p.Status.Desired = 0
	}
}

// isIdle reports whether the edges that have answered have had no request for scale.idle. The time also starts
// again with each wake and rollout, so a node that only claims requests cannot start pods more often than that.
func (p *Plan) isIdle(app *api.App, s workload.State) bool {
	demand := s.Demand
	if demand == nil {
		return false
	}

	since := workload.SelectLatest(demand.UsedAt, p.Status.Sleep.WokeAt, p.Status.Rollout.EndedAt)

	return demand.At.Sub(since) >= app.Effective.Scale.Idle.D()
}

func (p *Plan) wake(now time.Time, why string) {
	p.Status.Sleep.Since = time.Time{}
	p.Status.Sleep.WokeAt = now
	p.addEvent(api.ReasonWoken, "%s", why)
}

// markAwaitedPods marks the new pods of an app that can sleep if edges hold its requests until one is ready.
func (p *planner) markAwaitedPods() {
	if !p.app.Effective.CanSleep() || p.Status.Ready > 0 || p.Status.Sleep.WokeAt.IsZero() {
		return
	}

	for _, pod := range p.Create {
		pod.Spec.Wake = &api.PodWake{Node: p.Status.Sleep.Node}
	}
}

// describeSleep returns the message of a sleeping app.
func (p *planner) describeSleep() string {
	return fmt.Sprintf("sleeping since %s, after %s without a request; the next request through a route wakes it",
		p.Status.Sleep.Since.Format(time.RFC3339), p.app.Effective.Scale.Idle)
}
