package explain

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// PodMessage returns what a pod does or waits for, or why it ended.
func PodMessage(p *api.Pod) string {
	st := p.Status
	switch {
	case st.Fatal != nil:
		return st.Fatal.Message
	case st.Message != "":
		return st.Message
	case st.Reason != "" && st.Phase.HasEnded():
		return string(st.Phase) + ": " + st.Reason.Words()
	case st.Reason != "":
		return "waiting: " + st.Reason.Words()
	}

	if name, container := blockingContainer(p); container.Last != nil {
		return describeExit(p, name, *container.Last)
	}

	switch {
	case st.Ready:
		return "ready"
	case st.Phase.HasEnded():
		return string(st.Phase)
	case p.Spec.Node == "":
		return "no node assigned yet"
	case st.Phase == api.PhaseRunning:
		return "running, but not ready"
	case st.Phase == "" || st.Phase == api.PhasePending:
		return fmt.Sprintf("node %s has not started it yet", p.Spec.Node)
	}

	return string(st.Phase)
}

// PodCause returns a cause with what is known about the pod: its node, and the container
// that keeps it from serving. If the pod is ready although the kernel has killed processes in it for memory,
// the message begins with that.
func PodCause(p *api.Pod, reason api.Reason, message string) *api.Cause {
	c := &api.Cause{
		Reason:        reason,
		Message:       message,
		Pod:           p.Meta.Name,
		Node:          p.Spec.Node,
		DataNode:      p.Status.DataNode,
		VolumeProblem: p.Status.VolumeProblem,
		Facts:         p.Status.Facts,
	}
	if isOfDriver(p.Status.Reason) {
		c.VolumeProblem = p.Status.Reason
	}

	if fatal := p.Status.Fatal; fatal != nil {
		c.Container = fatal.Container
		c.ExitCode = fatal.ExitCode
		c.OOM = fatal.OOM
		c.NodeOOM = fatal.NodeOOM
		c.CheckStatus = fatal.CheckStatus
		c.Log = fatal.Log
		c.StorageFull = fatal.StorageFull

		if len(DescribeFacts(fatal.Facts)) > 0 { // those at the time of the failure
			c.Facts = fatal.Facts
		}

		return c
	}

	name, container := blockingContainer(p)
	c.CheckStatus = container.CheckStatus
	c.StorageFull = container.StorageFull
	c.OOM = container.Reason == api.ReasonOutOfMemory || api.Deref(container.Last).OOM
	c.NodeOOM = c.OOM && hasNoMemoryLimit(p, name)

	if container.Last != nil {
		c.ExitCode = new(container.Last.Code)
	}

	if container.Last != nil || c.OOM {
		c.Container = name
	}

	// A program may pass its health check while the kernel kills its workers.
	if p.Status.Ready && !c.OOM {
		BlameOOMKills(c, p)
	}

	return c
}

// BlameOOMKills begins a cause with the processes that the kernel has killed for memory in its pod, if there are any.
// It skips ReasonNotStopping: that cause is about a pod that is being stopped, whose kills may be weeks old.
func BlameOOMKills(c *api.Cause, p *api.Pod) {
	killed := listOOMKilled(p)
	if len(killed) == 0 || c.Reason == api.ReasonNotStopping {
		return
	}

	// An exit code in the cause may be that of another container or an earlier exit, so it is dropped.
	c.Container = killed[0]
	c.ExitCode = nil
	c.OOM = true
	c.NodeOOM = hasNoMemoryLimit(p, c.Container)
	c.Message = describeOOMKills(p, c.Container) + ". Also, " + c.Message
}

// DeadlineCause returns the cause of a rollout that has waited too long for a pod. stall says how far it has come.
func DeadlineCause(p *api.Pod, stall string) *api.Cause {
	c := PodCause(p, api.ReasonDeadline, fmt.Sprintf("%s. Pod %s: %s", stall, p.Meta.Name, PodMessage(p)))

	// The kill for memory comes first, because a longer deadline would not help. For a ready pod, PodCause has put it
	// first already.
	if c.OOM && !p.Status.Ready {
		c.Message = joinSentences(PodMessage(p), human.Capitalize(stall))
	}

	return c
}

// listOOMKilled returns the containers of a pod in which the kernel has killed processes for memory, sorted.
func listOOMKilled(p *api.Pod) (names []string) {
	for name, c := range p.Status.Containers {
		if c.OOMKills > 0 {
			names = append(names, name)
		}
	}

	slices.Sort(names)

	return names
}

func describeOOMKills(p *api.Pod, container string) string {
	return fmt.Sprintf("%s (%d since the pod started)",
		p.Spec.All()[container].DescribeOOMKill(container), p.Status.Containers[container].OOMKills)
}

func hasNoMemoryLimit(p *api.Pod, container string) bool {
	return p.Spec.All()[container].MemoryLimit() == 0
}

// PodFailure returns why a pod failed.
func PodFailure(p *api.Pod) *api.Cause {
	if fatal := p.Status.Fatal; fatal != nil {
		return PodCause(p, fatal.Reason, fatal.Message)
	}

	return PodCause(p, cmp.Or(p.Status.Reason, api.ReasonFailed), PodMessage(p))
}

// PodState returns the state that why gives a pod. The fields of a brief pod (view=brief) are enough for it,
// except to see that a first start fails for a known cause.
func PodState(p *api.Pod) string {
	_, state := podProblem(p)
	return state
}

// podProblem returns what is wrong with a pod, or nil, and the state of the pod.
func podProblem(p *api.Pod) (*api.Cause, string) {
	st := p.Status
	switch {
	case st.Fatal != nil:
		return PodFailure(p), api.StateFailing
	case st.Phase == api.PhaseFailed || st.Phase == api.PhaseLost:
		return PodCause(p, cmp.Or(st.Reason, api.Reason(st.Phase)), PodMessage(p)), api.StateFailing
	case st.Phase.HasEnded():
		return nil, api.StateEnded
	case p.Meta.IsDeleting():
		return nil, api.StateDeleting
	case st.Ready:
		return nil, api.StateHealthy
	case p.Spec.Node == "" && st.Reason == "":
		return nil, api.StateProgressing // the scheduler has not tried to place it yet
	case p.Spec.Node == "":
		return PodCause(p, st.Reason, PodMessage(p)), api.StateWaiting
	}

	name, container := blockingContainer(p)
	// The container of a job exits a moment before its pod has succeeded.
	if exit := container.Last; p.Spec.Job != "" && exit != nil && exit.Code == 0 && !exit.OOM && exit.KilledBy == "" {
		return nil, api.StateProgressing
	}

	reason, message := explainNotReady(p, name, container)

	switch reason {
	case "", api.ReasonPulling, api.ReasonCopying:
		return nil, api.StateProgressing
	}

	c := PodCause(p, reason, cmp.Or(message, "waiting: "+reason.Words()))
	c.Container = name

	// The exit is that of an earlier run, which addLastExits reports by itself.
	if reason == api.ReasonUnhealthy && container.State == api.ContainerRunning {
		c.ExitCode = nil
	}

	// A check fails until the program has started. The node restarts a container that takes too long.
	if reason == api.ReasonUnhealthy && st.ReadyAt.IsZero() && st.Restarts() == 0 && !isStartHindered(p) {
		return c, api.StateProgressing
	}

	// A pod fails only if its program has run. Otherwise it waits for something, such as an image or a secret.
	failures := []api.Reason{api.ReasonCrashLoop, api.ReasonUnhealthy, api.ReasonOutOfMemory}
	if c.ExitCode != nil || slices.Contains(failures, reason) {
		return c, api.StateFailing
	}

	return c, api.StateWaiting
}

// explainNotReady returns why a scheduled pod is not ready. It prefers the message of the blocking container, then that
// of the pod, and then the container's last exit.
func explainNotReady(p *api.Pod, name string, blocking api.ContainerStatus) (api.Reason, string) {
	reason := cmp.Or(blocking.Reason, p.Status.Reason)
	message := cmp.Or(blocking.Message, p.Status.Message)

	if blocking.Reason == api.ReasonInitializing && p.Status.Reason != "" {
		// This container only waits for those that start before it. The pod's reason says what delays them.
		reason = p.Status.Reason
		message = p.Status.Message
	}

	switch exit := blocking.Last; {
	case message != "" || exit == nil:
		return reason, message
	case exit.OOM:
		return api.ReasonOutOfMemory, describeExit(p, name, *exit)
	default:
		return cmp.Or(reason, api.ReasonExited), describeExit(p, name, *exit)
	}
}

// blockingContainer returns the container that keeps a pod from serving: in start order,
// the first that ended and is not ready again, else the first that has a reason.
func blockingContainer(p *api.Pod) (name string, status api.ContainerStatus) {
	startOrder := slices.Concat(
		p.Spec.InitNames(),
		slices.Sorted(maps.Keys(p.Spec.Sidecars)),
		[]string{api.MainContainer},
	)
	for _, candidate := range startOrder {
		c := p.Status.Containers[candidate]
		isComplete := p.Spec.IsInit(candidate) && c.State == api.ContainerExited && c.Last != nil && c.Last.Code == 0
		switch {
		case c.Ready || isComplete:
		case c.Last != nil:
			return candidate, c
		case c.Reason != "" && name == "":
			name = candidate
			status = c
		}
	}

	return name, status
}

// describeExit returns how a container of a pod ended, with its name.
func describeExit(p *api.Pod, name string, e api.Exit) string {
	if e.OOM {
		return name + " was killed " + p.Spec.All()[name].ExplainOOMKill()
	}

	return name + " " + ExitMessage(e)
}

// ExitMessage returns how a container ended, such as "exited with code 1".
func ExitMessage(e api.Exit) string {
	switch {
	case e.OOM:
		return "was killed for lack of memory"
	case e.KilledBy == api.KilledByCheck:
		return "was stopped by its node, because it failed a health check"
	case e.KilledBy == api.KilledByDisk:
		return "was killed by its node, because it had written too much to its root file system"
	case e.KilledBy == api.KilledByGrace:
		return "was killed by its node, because it still ran at the end of its grace period"
	case e.Signal != 0:
		return fmt.Sprintf("was killed by signal %d (exit code %d)", e.Signal, e.Code)
	case e.At.IsZero() && e.Code == 0: // the container runtime has no record of it
		return "ended with an unknown exit code"
	}

	return fmt.Sprintf("exited with code %d", e.Code)
}
