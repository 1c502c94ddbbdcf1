package plan

import (
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A run lease is a node's time-limited permission from the control plane to run pods that must not run twice. Pods with
// on_isolation = "stop" depend on it. When the lease expires, even for a moment, the control plane may start a
// replacement on another node. The pod is then killed immediately and never runs again here. It starts only while the
// node holds a lease.
//
// Pods with on_isolation = "keep" need the lease only to start, once per boot of the node. While the machine was off,
// an operator may have released its pods with clusterd node confirm-off, or copied its disk.
//
// A pod with an ordinal or a lease starts nothing before the API server has acknowledged that it
// starts in the current lease term. The API server refuses that if the pod was replaced
// meanwhile. Reading the pod is not enough, since the read may be outdated.

// LeaseState is the node's run lease.
type LeaseState struct {
	// Term identifies an uninterrupted lease. After a gap the node gets another term.
	Term int64
	// Remaining is the time until the lease expires. Zero: the node has no lease.
	Remaining time.Duration
}

// minLeaseToStart is what a lease must have left for a pod to start on it. While no pod
// needs the lease it is not renewed, so it may expire before the next renewal.
const minLeaseToStart = 2 * time.Second

// checkLease binds a starting pod to the node's lease term, and records when that lease
// has expired. Without a lease, the pod must not start.
// See decision 37.
func (p *planner) checkLease() {
	// A pod without on_isolation needs no lease. Isolated records that its lease has expired, which no new one undoes.
	if p.pod.Spec.OnIsolation == "" || p.record.Isolated {
		return
	}

	isKept := p.pod.Spec.OnIsolation == api.KeepIsolated
	isNewBoot := p.observed.Rebooted || p.observed.SandboxRecreated

	// Forgetting both terms makes the pod wait for a lease and for the API server's acknowledgement again.
	if isKept && isNewBoot {
		p.record.LeaseTerm = 0
		p.record.AckedTerm = 0
	}

	lease := p.observed.Lease
	held := lease.Remaining > 0
	running := len(p.runningContainers()) > 0

	// A pod that already runs takes a lease however short it is. Otherwise the last case below would kill it.
	canStart := held && (running || lease.Remaining >= minLeaseToStart)

	switch {
	// LeaseTerm is 0 until the pod is bound to a term.
	case p.record.LeaseTerm == 0 && canStart:
		p.record.LeaseTerm = lease.Term
	case p.record.LeaseTerm == 0 && !running:
		p.holdStarts = true
		p.waitsForLease = true
		if held { // it is renewed soon, or expires
			p.plan.Requeue(p.now.Add(minLeaseToStart / 4))
		}

		return
	case isKept:
		// The pod needed the lease only to start, so an expiry does not stop it.
		return
	case !held || p.record.LeaseTerm != lease.Term:
		// Another term means that the lease had a gap, in which the servers may have replaced the pod.
		p.record.Isolated = true
		p.addWarning(api.ReasonIsolated,
			"killing the pod: the node's run lease expired because the node lost contact with the control plane")

		return
	}

	p.plan.Requeue(p.now.Add(lease.Remaining))
}

// killIsolated kills all containers and ends the pod.
func (p *planner) killIsolated() {
	for _, name := range p.containers() {
		p.adoptNewestRun(name)
	}

	running := p.runningContainers()
	for _, name := range slices.Sorted(maps.Keys(running)) {
		p.addSteps(Step{Action: SignalContainer, Container: name, Attempt: p.container(name).Attempt, Arg: sigkill})
	}

	if len(running) > 0 {
		p.plan.Requeue(p.now.Add(time.Second)) // repeats the signal until they are gone
		return
	}

	p.removePod()

	if p.isRemoved() {
		p.advancePhase(api.PhaseFailed)
	}
}

// StartTerm returns the term in which the API server must acknowledge the start of the
// pod: the lease term, or 1 before the pod has one. Pods without ordinal and lease need no
// acknowledgement and have term 0.
func (r *Record) StartTerm(pod *api.Pod) int64 {
	if pod.Spec.Ordinal == nil && pod.Spec.OnIsolation == "" {
		return 0
	}

	return max(r.LeaseTerm, 1)
}

func (r *Record) needsStartAck(pod *api.Pod) bool { return r.AckedTerm != r.StartTerm(pod) }

// HasUnackedStart reports whether the pod starts and the API server has not acknowledged
// that yet in the current term. The status must then be written even if it is unchanged.
func (r *Record) HasUnackedStart(pod *api.Pod) bool {
	return reportsStart(r.Status.Phase) && r.needsStartAck(pod)
}

func reportsStart(p api.Phase) bool { return p == api.PhaseStarting || p == api.PhaseRunning }

// AckStatus records that the API server has stored a status with the given phase, which
// was sent in the given start term.
func (r *Record) AckStatus(phase api.Phase, term int64) {
	if reportsStart(phase) {
		r.AckedTerm = term
	}
}
