package controller

import (
	"math/rand/v2"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/app"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// simFeatures lets autoscaling, canaries and drains meet the faults of the simulation.
type simFeatures struct {
	rng         *rand.Rand // its own, so that the features do not change the faults of a seed
	isStateless bool
	canary      int // pods; with simReplicas, rollouts are blue/green
	scaled      int // result of the autoscaler
}

// newSimFeatures returns the features of every fourth run, and nil for the others.
func newSimFeatures(seed uint64) *simFeatures {
	if seed%4 != 3 {
		return nil
	}

	f := &simFeatures{rng: rand.New(rand.NewPCG(seed, 13))}
	if f.rng.IntN(3) > 0 {
		f.isStateless = true
		f.canary = f.rng.IntN(simReplicas + 1)
	}

	return f
}

// addFeatures adds the features of the run to a new spec.
func (s *sim) addFeatures(spec *api.AppSpec) {
	f := s.features
	if f == nil {
		return
	}

	if f.isStateless {
		spec.Stateful = nil
	}

	if f.canary > 0 {
		spec.Update.Canary = new(f.canary)
	}

	if f.rng.IntN(2) == 0 {
		spec.Replicas = nil
		spec.Scale = &api.Scale{Max: simReplicas, CPUPercent: new(50)}
	}
}

// changeFeatures may change the load, promote a canary, or start or cancel a drain.
func (s *sim) changeFeatures() {
	f := s.features
	if f == nil {
		return
	}

	switch f.rng.IntN(15) {
	case 0:
		f.scaled = 1 + f.rng.IntN(simReplicas)
		s.log("the autoscaler wants %d pods", f.scaled)
	case 1:
		next := *s.app
		next.Status.Intent.Promote = next.Status.Rollout.Number
		s.commit(&next)
		s.log("rollout %d is promoted", next.Status.Rollout.Number)
	case 2:
		n := *s.nodes[0]
		n.Spec.Drain = nil
		if s.nodes[0].Spec.Drain == nil {
			n.Spec.Drain = &api.Drain{Deadline: "15s"}
		}

		n.Effective = n.Spec
		n.Meta.WrittenAt = s.now
		s.nodes[0] = &n
		s.log("%s is drained: %t", n.Meta.Name, n.Spec.Drain != nil)
	}
}

// withFeatures returns the state with what the features need.
func (s *sim) withFeatures(state workload.State) workload.State {
	if s.features == nil {
		return state
	}

	state.Scaled = s.features.scaled
	state.Nodes = map[string]*api.Node{}
	for _, n := range s.nodes {
		state.Nodes[n.Meta.Name] = n
	}

	return state
}

// countExtraPods returns how many pods the app may have beside its replicas.
func (s *sim) countExtraPods() int {
	update := s.app.Effective.Update
	return update.Surge.Of(simReplicas) + api.Deref(update.Canary)
}

// checkFeatures checks that a plan keeps the deadline of a drain, and that no fault promotes a canary.
func (s *sim) checkFeatures(p app.Plan) {
	if s.features == nil {
		return
	}

	ro := p.Status.Rollout
	healthy := s.app.Status.LastHealthy()

	isReplaced := healthy != nil && healthy.Revision != ro.Revision && ro.Phase == api.RolloutComplete
	if isReplaced && s.features.canary > 0 && !ro.Promoted {
		s.fail("rollout %d is complete, although its canary was not promoted", ro.Number)
	}

	n := s.nodes[0]
	isOverdue := n.Spec.Drain != nil && s.now.Sub(n.Meta.WrittenAt) >= n.Spec.Drain.Deadline.D()
	hasFailed := p.Status.Rollout.Cause != nil || ro.IsRollback()

	justFailed := hasFailed && (ro.EndedAt.Equal(s.now) || ro.StartedAt.Equal(s.now)) // the next plan stops pods
	needsMembers := s.app.Spec.Stateful != nil &&
		p.Status.Desired > 1 // TestQuorumAccidents checks those

	if !isOverdue || justFailed || needsMembers {
		return
	}

	for _, pod := range s.pods {
		isStopped := slices.ContainsFunc(p.Stop, func(stop workload.Stop) bool { return stop.Pod == pod })
		mayStay := workload.HasEnded(pod) || pod.Meta.IsDeleting() || workload.UntilPeersKnown(pod, n, s.now) > 0 ||
			(pod.Status.Ready && pod.Spec.Ordinal == nil) // it blocks the drain

		if pod.Spec.Node == n.Meta.Name && !mayStay && !isStopped {
			s.fail("%s stays on %s after the deadline of its drain", pod.Meta.Name, n.Meta.Name)
		}
	}
}
