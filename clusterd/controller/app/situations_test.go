package app

import (
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Random steps rarely reach a situation that needs several features and steps in a certain order. Each property in
// this file leads the model into one, with random parameters. The model checks its invariants on the way.

// drawScaledSpec returns the spec of an app that works and has scale.
func drawScaledSpec(t *rapid.T) (s api.AppSpec) {
	s.Image = "a"
	s.Scale = &api.Scale{
		Min:        new(rapid.IntRange(1, 3).Draw(t, "min")),
		Max:        rapid.IntRange(5, 6).Draw(t, "max"),
		CPUPercent: new(targetUsage),
		UpWindow:   "0s",
		DownWindow: "0s",
	}
	s.Update = &api.Update{MaxParallel: drawCount(t, "max_parallel", "", "1", "2"), HealthyFor: "5s"}

	if rapid.Bool().Draw(t, "has init") {
		s.Init = []api.Init{{Name: "migrate", CPU: "2"}}
	}

	if rapid.IntRange(0, 2).Draw(t, "is stateful") == 2 {
		s.Stateful = &api.Stateful{Order: rapid.SampledFrom([]string{"ordered", "parallel"}).Draw(t, "order")}
	} else {
		s.Update.Surge = drawCount(t, "surge", "", "0", "1", "2")
	}

	return s
}

// stepPods lets each pod take a step without a fault.
func (m *model) stepPods() {
	m.now = m.now.Add(5 * time.Second)
	for i := range m.pods {
		m.stepPod(i, noFault)
	}

	m.settle()
}

// rollOut declares a spec, and lets the pods work until the rollout has ended or is held. It calls meanwhile, if
// there is one, after each step.
func (m *model) rollOut(spec api.AppSpec, meanwhile func()) {
	m.declare(spec)
	m.settle()

	for range 200 {
		if ro := m.app.Status.Rollout; ro.Phase.Terminal() || !ro.HeldSince.IsZero() {
			return
		}

		m.stepPods()

		if meanwhile != nil {
			meanwhile()
		}
	}

	m.t.Fatalf("the rollout does not end:\n%s", ComputePlan(m.app, m.state()))
}

// fillCluster lets a peak ask for more pods than the nodes have room for.
func (m *model) fillCluster() {
	m.room = len(m.pods) + rapid.IntRange(0, 1).Draw(m.t, "free room")
	m.measure(120)
	m.stepPods()
	m.stepPods()
}

func TestAppShrinksWhilePodsArePending(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := newModel(t)
		spec := drawScaledSpec(t)
		m.rollOut(spec, nil)
		m.fillCluster()
		m.measure(0)

		if got := m.app.Status.Desired; got != *spec.Scale.Min {
			t.Fatalf("%d replicas without load, want %d", got, *spec.Scale.Min)
		}
	})
}

func TestRolloutAddsNoReplicas(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := newModel(t)
		spec := drawScaledSpec(t)
		m.rollOut(spec, nil)

		spec.Image = "b"
		if canary := rapid.IntRange(0, 3).Draw(t, "canary"); canary > 0 {
			spec.Update.Canary = &canary
		}

		m.rollOut(spec, func() { m.measure(targetUsage) })

		if got := m.app.Status.Desired; got != *spec.Scale.Min {
			t.Fatalf("%d replicas at the target usage, want %d", got, *spec.Scale.Min)
		}
	})
}

func TestFewerReplicasStaySpread(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		spec := api.AppSpec{Replicas: new(rapid.IntRange(5, 7).Draw(t, "replicas"))}
		spec.Image = "a"
		spec.Placement = rapid.SampledFrom([]*api.Placement{nil, {Spread: "zone", MaxSkew: new(1)}}).Draw(t, "at")

		m := newModel(t)
		m.rollOut(spec, nil)

		spec.Replicas = new(rapid.IntRange(2, 4).Draw(t, "fewer replicas"))
		m.rollOut(spec, nil)
	})
}

// TestRolloutDuringPeak changes the image while the autoscaler wants more pods than there is room for. The rollout
// must complete if the pods keep their size, and must not shrink the app if they grow.
func TestRolloutDuringPeak(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := newModel(t)
		spec := drawScaledSpec(t)
		m.rollOut(spec, nil)

		switch rapid.IntRange(0, 2).Draw(t, "shortage") {
		case 0:
			m.fillCluster()
		case 1:
			m.room = len(m.pods) // the peak begins during the rollout
		case 2:
			m.quota = len(m.pods) + 1
			m.measure(120)
			m.stepPods()
			m.stepPods()

			if spec.Stateful == nil {
				spec.Update.Surge = "0" // the quota has no room for one
			}
		}

		before := m.countServing()
		spec.Image = rapid.SampledFrom([]string{"b", "large"}).Draw(t, "image")

		steps := 0
		m.rollOut(spec, func() {
			steps++
			if steps%3 == 0 && !m.app.Status.Rollout.Phase.Terminal() {
				m.measure(120)
			}
		})

		st := m.app.Status
		hasFailed := st.Rollout.Phase != api.RolloutComplete || st.Rollout.IsRollback()
		if hasFailed && spec.Image == "b" {
			t.Fatalf("the rollout has failed:\n%s", ComputePlan(m.app, m.state()))
		}

		if st.Desired < before {
			t.Fatalf("%d replicas after %d were ready:\n%s", st.Desired, before, ComputePlan(m.app, m.state()))
		}
	})
}
