// Package plan decides what a node does next about a pod. Compute is a pure function:
// it compares what the pod declares with what the node observes, and returns steps, the
// pod's new status and events. Package pod carries the steps out.
//
// An exec check costs about 60 ms of CPU, so it slows down while it passes, except in stateful apps, whose failovers
// count ready members. A resident helper would avoid runc, but take memory in each pod, and the workload could stop it.
//
// Invariants:
//   - A phase only moves forward, and an ended pod leaves nothing on the node.
//   - A container has at most one running process at a time. While its state is
//     unknown, nothing is started.
//   - A restarted agent adopts running containers. It neither restarts them nor
//     changes their readiness.
//   - Containers start in order: each init container after the previous one has
//     succeeded, then the sidecars, then the main container once the sidecars have
//     passed their start checks. An init container that succeeded runs again only in a new sandbox.
//   - No container is created before the directories with from_image have their files.
//   - A pod that runs once starts its main container and each init container once, and ends
//     itself if it cannot do its work. Only its job tries again.
//   - A container gets its stop signal only from stopContainer, so pre_stop always comes first.
//   - A pod that may have clients is signalled only after all proxies have stopped
//     sending connections to it and it has accepted those that arrived, or after a bounded wait.
//   - The status has the reason why a pod cannot run while the node keeps trying.
package plan

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const (
	crashLoopFailures = 3                // failed runs in a row that make a crash loop
	imageGracePeriod  = 10 * time.Second // pulls must fail for this long before the pod is reported as unable to run
	recoveredAfter    = time.Minute      // a container that is healthy for this long is no longer reported as crashing
	// after a crash, a container without health check must run this long to be healthy
	settlePeriod = time.Second
	// startingPeriod is how long a ready pod may still be starting. Without a health check, it is ready early.
	startingPeriod = 5 * time.Second
)

// sigkill is the argument of a SignalContainer step that kills.
const sigkill = "SIGKILL"

// Compute returns what the node does next about a pod. It depends only on its arguments.
// record is what the node remembers about the pod from earlier plans. A plan may be carried out in part: the next plan
// continues from there.
//
//	pending → starting → running → stopping → succeeded
//	              └──────────┴─────────┴────→ failed
func Compute(pod *api.Pod, record Record, observed Observed, now time.Time) Plan {
	p := &planner{plan: Plan{Record: api.Clone(record)}}
	p.state = state{
		pod:        pod,
		observed:   observed,
		now:        now,
		record:     &p.plan.Record,
		holdStarts: observed.HoldStarts,
	}

	// The runtime does not answer. A container that seems to be missing may run, and must not start twice.
	if observed.Unknown {
		// After a reboot, it is certain even without the runtime that no container runs.
		if observed.Rebooted && !p.record.Status.Phase.HasEnded() {
			p.reportReboot()
		}

		p.plan.Requeue(now.Add(time.Second))

		return p.plan
	}

	if p.record.Status.Phase.HasEnded() {
		p.removePod()
		p.updateStatus()

		return p.plan
	}

	// These can end the pod, so they come before the choice below. Some pods may run only while their node holds a
	// run lease from the control plane. When it expires, such a pod is isolated. It is then killed without a graceful
	// stop, because its replacement does not wait for one (decision 37).
	p.checkLease()
	p.failOnBrokenMount()
	p.failOnLostDevice()

	switch {
	case p.record.Isolated:
		p.killIsolated()
	case p.mustStop():
		p.stopPod()
	default:
		p.runPod()
	}

	p.updateStatus()

	return p.plan
}

// planner builds one plan. The embedded state reads, the planner's own methods change
// the plan and its record.
type planner struct {
	state
	plan Plan
}

func (p *planner) addSteps(s ...Step) { p.plan.Steps = append(p.plan.Steps, s...) }

// requeueAt schedules the next plan for t, unless t has been reached. Every deadline that
// hasReached tests needs it: nothing else wakes the pod at that time.
func (p *planner) requeueAt(t time.Time) {
	if !p.hasReached(t) {
		p.plan.Requeue(t)
	}
}

func (p *planner) addEvent(reason api.Reason, format string, args ...any) {
	p.plan.Events = append(p.plan.Events, api.NewEvent("agent", reason, format, args...))
}

// addWarning adds an event that needs attention.
func (p *planner) addWarning(reason api.Reason, format string, args ...any) {
	p.plan.Events = append(p.plan.Events, api.NewWarning("agent", reason, format, args...))
}

// advancePhase moves the pod to a later phase. It never moves the pod back.
func (p *planner) advancePhase(next api.Phase) {
	if st := &p.record.Status; st.Phase != next && st.Phase.MayBecome(next) {
		st.Phase = next
	}
}

func (p *planner) setContainer(name string, c ContainerRecord) {
	if p.record.Containers == nil {
		p.record.Containers = map[string]ContainerRecord{}
	}

	p.record.Containers[name] = c
}
