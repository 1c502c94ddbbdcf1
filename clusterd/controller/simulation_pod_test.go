package controller

import (
	"strconv"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// podModel runs the state machine of one pod on simulated containers. Time is an argument,
// so a simulation can run many pods on many nodes.
//
// Images are always present, starts never fail, and there are no health checks.
type podModel struct {
	pod      api.Pod
	record   plan.Record
	observed plan.Observed
}

// newPodModel returns the model of a pod that was just assigned to its node.
func newPodModel(p api.Pod) *podModel {
	return &podModel{
		pod:    p,
		record: plan.Record{Status: p.Status},
		observed: plan.Observed{
			Runs:       map[string]runtime.Status{},
			Images:     map[string]plan.ImageState{},
			AckedPhase: p.Status.Phase,
		},
	}
}

// Observe takes in the pod as the API server has it. Nil means that it was deleted.
func (m *podModel) Observe(p *api.Pod) {
	m.observed.HoldStarts = false

	endedByServer := p != nil && p.Status.Phase.HasEnded() && !m.record.Status.Phase.HasEnded()
	if p == nil || endedByServer {
		m.observed.Orphaned = true
		return
	}

	m.pod = *p
	m.observed.AckedPhase = p.Status.Phase
}

// AckStatus takes in the pod that the API server has stored with a status of the
// current start term. Nil means that the server refused the status.
func (m *podModel) AckStatus(p *api.Pod) {
	m.Observe(p)

	if p != nil {
		m.record.AckStatus(p.Status.Phase, m.record.StartTerm(p))
	}
}

// RestartAgent restarts the agent. It continues with its record, and starts nothing
// before it has observed the pod again.
func (m *podModel) RestartAgent() {
	m.observed.HoldStarts = true
	m.observed.AckedPhase = ""
}

// Step computes and carries out plans until nothing is left to do at that moment. It
// returns the status that the agent reports, and whether the pod is finished.
func (m *podModel) Step(now time.Time, lease plan.LeaseState) (st api.PodStatus, finished bool) {
	m.observed.Lease = lease
	for range 12 { // a pod needs fewer plans to settle
		p := plan.Compute(&m.pod, m.record, m.observed, now)
		m.record = p.Record
		if p.Finished {
			return m.record.Status, true
		}

		progress := m.carryOut(p.Steps, now)
		if !progress {
			break
		}
	}

	return m.record.Status, false
}

func (m *podModel) carryOut(steps []plan.Step, now time.Time) (progress bool) {
	for _, s := range steps {
		id := plan.RunID(m.pod.Meta.UID, s.Container, s.Attempt)
		r := m.observed.Runs[id]
		switch s.Action {
		case plan.CreateSandbox:
			m.observed.SandboxReady = true
		case plan.RemoveSandbox:
			m.observed.SandboxRemoved = true
			m.observed.SandboxReady = false
		case plan.PullImage:
			m.observed.Images[s.Arg] = plan.ImageState{Present: true}
		case plan.FillVolumes:
			m.observed.Fill.Done = true
		case plan.CreateContainer:
			r = runtime.Status{
				ID:     id,
				State:  runtime.Created,
				Labels: map[string]string{plan.LabelContainer: s.Container, plan.LabelAttempt: strconv.Itoa(s.Attempt)},
			}
			m.observed.Runs[id] = r
		case plan.StartContainer:
			r.State = runtime.Running
			r.StartedAt = now
			m.observed.Runs[id] = r
		case plan.SignalContainer:
			r.State = runtime.Exited
			r.Exit = runtime.Exit{Code: 137, At: now}
			m.observed.Runs[id] = r
		case plan.RemoveContainer:
			delete(m.observed.Runs, id)
		case plan.DrainConnections:
			m.observed.Drain.Done = true
		default:
			continue
		}

		progress = true
	}

	return progress
}

// IsRunning reports whether a container of the pod is running.
func (m *podModel) IsRunning() bool {
	for _, r := range m.observed.Runs {
		if r.State == runtime.Running {
			return true
		}
	}

	return false
}

// KillContainers ends all running containers, as a power failure or an expired lease
// does.
func (m *podModel) KillContainers(now time.Time) {
	for id, r := range m.observed.Runs {
		if r.State == runtime.Running {
			r.State = runtime.Exited
			r.Exit = runtime.Exit{Code: 137, At: now}
			m.observed.Runs[id] = r
		}
	}
}
