package job

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/cron"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// A run is one execution of a job, with its own pods; status.Runs has the newest first. A tick is a time of the job's
// schedule. To finalize is to remove from the store for good. A passive cluster was restored from a snapshot, and is
// not activated yet.

// planner computes the plan of one job at one moment.
type planner struct {
	plan
	job    *api.Job
	spec   api.JobSpec        // declared now, with defaults; runs have their own
	podsOf map[string]runPods // by run
	state  workload.State
	now    time.Time
	ticks  cron.Schedule // of the spec, once decideTicks has parsed it
}

// runPods are the pods of a run. Each of up to a thousand pods causes several plans, so a plan must spend next to
// nothing on those that have succeeded.
type runPods struct {
	all       []*api.Pod // in any order
	open      []*api.Pod // those that have not succeeded, oldest first
	succeeded []int      // indexes of the others, sorted and unique
}

func newRunPods(all []*api.Pod) runPods {
	pods := runPods{all: all, succeeded: make([]int, 0, len(all))}

	for _, pod := range all {
		if hasSucceeded(pod) {
			pods.succeeded = append(pods.succeeded, indexOf(pod))
		} else {
			pods.open = append(pods.open, pod)
		}
	}

	slices.SortFunc(pods.open, workload.CompareAge)
	slices.Sort(pods.succeeded)
	pods.succeeded = slices.Compact(pods.succeeded)

	return pods
}

// nameNewest returns the names of the newest maxListedPods pods, oldest first.
func (r runPods) nameNewest() (names []string) {
	newest := make([]*api.Pod, 0, maxListedPods+1)

	// The pods are sorted by name, so the last ones tend to be the newest, and most others take one comparison.
	for _, pod := range slices.Backward(r.all) {
		if len(newest) == maxListedPods && workload.CompareAge(pod, newest[0]) < 0 {
			continue
		}

		at, _ := slices.BinarySearchFunc(newest, pod, workload.CompareAge)
		newest = slices.Insert(newest, at, pod)
		newest = slices.Delete(newest, 0, max(0, len(newest)-maxListedPods))
	}

	for _, pod := range newest {
		names = append(names, pod.Meta.Name)
	}

	return names
}

// computePlan returns the next step for a job. A nil job does not exist any more, and its pods are
// removed. limitSize cuts each plan to one transaction, and the next plan does the rest.
func computePlan(job *api.Job, s workload.State) plan {
	if job == nil || job.Meta.IsDeleting() {
		return planDeletion(job, s.Pods)
	}

	p := newPlanner(job, s)
	p.status = api.Clone(job.Status)
	p.status.ObservedGeneration = job.Meta.Generation

	// The steps below set Refused again if the API still refuses the pods.
	p.status.Refused = nil

	contents := s.ResolveContents(job.Effective.PodTemplate)
	p.status.Missing = cmp.Or(contents.Missing, contents.Outdated)
	p.status.SecretWaits = contents.Waits
	p.status.History = recordGeneration(job, contents.Contents)

	// Runs end before others start. Otherwise a tick would be skipped for a run that has just finished.
	for i := range p.status.Runs {
		p.updateRun(&p.status.Runs[i])
	}

	p.cancelRequestedRuns()
	p.startRuns()

	for i := range p.status.Runs {
		p.createPods(&p.status.Runs[i])
	}

	p.storeSpecs()
	p.trimHistory()
	p.removeUnusedPods()

	p.status.Reason, p.status.Message = p.describeStatus()
	if waiting := api.DescribeWaitingChange(p.plannedJob()); waiting != "" {
		p.status.Message += "; " + waiting
	}

	p.limitSize()

	return p.plan
}

// plannedJob returns the job with the status that the plan has so far.
func (p *planner) plannedJob() *api.Job {
	job := *p.job
	job.Status = p.status

	return &job
}

func newPlanner(job *api.Job, s workload.State) *planner {
	p := &planner{
		job:    job,
		spec:   job.Effective,
		podsOf: map[string]runPods{},
		state:  s,
		now:    s.Now,
	}

	byRun := map[string][]*api.Pod{}
	for _, pod := range s.Pods {
		byRun[pod.Spec.Run] = append(byRun[pod.Spec.Run], pod)
	}

	for run, pods := range byRun {
		p.podsOf[run] = newRunPods(pods)
	}

	return p
}

// planDeletion stops the pods of a deleted job, and removes the job when none is left.
func planDeletion(job *api.Job, pods []*api.Pod) (p plan) {
	for _, pod := range pods {
		switch {
		case workload.HasEnded(pod):
			p.finalize = append(p.finalize, pod)
		case !pod.Meta.IsDeleting():
			p.stop = append(p.stop, workload.Stop{
				Pod:     pod,
				Reason:  workload.OwnerDeleted,
				Message: "the job is deleted",
			})
		}
	}

	p.limitSize()

	if job == nil {
		return p
	}

	p.status = job.Status
	if len(pods) == 0 {
		p.finalizesJob = true
		return p
	}

	p.status.Next = time.Time{}
	p.status.Reason = api.ReasonDeleting
	p.status.Message = fmt.Sprintf("being deleted: waits for %s to end", workload.Names(pods))

	return p
}

// specOf returns the spec with which a run in progress began.
func (p *planner) specOf(run *api.Run) *api.JobSpec {
	for i := range p.job.Status.Specs {
		if stored := &p.job.Status.Specs[i]; stored.Generation == run.Generation {
			return &stored.Spec
		}
	}

	return &p.spec // this plan starts the run
}

// storeSpecs keeps the specs of the runs in progress in the status, because a change of the job replaces the
// declared one.
func (p *planner) storeSpecs() {
	p.status.Specs = nil
	for _, run := range p.listRunning() {
		isStored := slices.ContainsFunc(
			p.status.Specs,
			func(s api.RunSpec) bool { return s.Generation == run.Generation },
		)
		if !isStored {
			p.status.Specs = append(p.status.Specs, api.RunSpec{Generation: run.Generation, Spec: *p.specOf(run)})
		}
	}
}

// trimHistory removes old runs from the status. It keeps the latest runs and the latest skipped ticks,
// up to spec.keep of each.
func (p *planner) trimHistory() {
	kept := map[bool]int{} // by whether the run was skipped

	p.status.Runs = slices.DeleteFunc(p.status.Runs, func(r api.Run) bool {
		if !r.Phase.HasEnded() {
			return false
		}

		isSkipped := r.Phase == api.RunSkipped
		kept[isSkipped]++

		// A run stays while its pods stop, because findBlocker makes the next run wait for them.
		return kept[isSkipped] > api.Deref(p.spec.Keep) && r.Active == 0
	})
}

// removeUnusedPods removes the pods that belong to no run, and those that were deleted before they got a node.
func (p *planner) removeUnusedPods() {
	for _, name := range slices.Sorted(maps.Keys(p.podsOf)) {
		run := p.status.RunOf(name)

		pods := p.podsOf[name].open
		if run == nil {
			pods = slices.SortedFunc(slices.Values(p.podsOf[name].all), workload.CompareAge)
		}

		for _, pod := range pods {
			neverStarts := pod.Meta.IsDeleting() && pod.Spec.Node == ""
			switch {
			case run != nil && !neverStarts: // the pod stays as long as its run is in the history
			case workload.HasEnded(pod):
				p.finalize = append(p.finalize, pod)
			case !pod.Meta.IsDeleting():
				p.stop = append(p.stop, workload.Stop{Pod: pod, Reason: noRun, Message: "the pod belongs to no run"})
			}
		}
	}
}

// describeStatus returns what the current run waits for, or why the last one failed, for programs and
// for people.
func (p *planner) describeStatus() (reason api.Reason, message string) {
	if i := slices.IndexFunc(p.status.Runs, func(r api.Run) bool { return r.Phase == api.RunRunning }); i >= 0 {
		return p.describeRun(&p.status.Runs[i])
	}

	if api.Deref(p.spec.Suspend) {
		return api.ReasonSkippedSuspend, "suspended: runs start only on request"
	}

	if p.spec.Schedule != "" && p.state.Namespace.SkipsSchedules() {
		return api.ReasonPaused, api.DescribePause(p.job.Meta.Namespace)
	}

	if p.spec.Schedule != "" && p.isPassive() {
		return api.ReasonClusterPassive, passiveMessage
	}

	i := slices.IndexFunc(p.status.Runs, func(r api.Run) bool { return r.Phase != api.RunSkipped })
	if i >= 0 && p.status.Runs[i].Phase == api.RunFailed {
		return api.ReasonRunFailed, fmt.Sprintf("run %s failed: %s", p.status.Runs[i].Name, p.status.Runs[i].Message)
	}

	return "", ""
}

func (p *planner) describeRun(run *api.Run) (reason api.Reason, message string) {
	if p.awaitsActivation(run) {
		return api.ReasonClusterPassive, api.DescribePassive("creates no pods for run " + run.Name)
	}

	if other := p.findBlocker(run); other != nil {
		return api.ReasonRunBlocked, fmt.Sprintf("run %s waits until the pods of run %s have stopped",
			run.Name, other.Name)
	}

	if p.status.Refused != nil {
		return p.status.Refused.Reason, batch.DescribeRefusal(p.status.Refused)
	}

	message = fmt.Sprintf("run %s: %d of %d pods succeeded", run.Name, run.Succeeded, run.Completions)
	if run.Failed > 0 {
		message += fmt.Sprintf(", %d failed (retries = %d)", run.Failed, api.Deref(p.specOf(run).Retries))
	}

	for _, pod := range p.podsOf[run.Name].open {
		hasProblem := pod.Status.Reason != "" || pod.Status.Fatal != nil
		if hasProblem && !workload.HasEnded(pod) {
			return api.ReasonRunInProgress, message + ". Pod " + pod.Meta.Name + ": " + explain.PodMessage(pod)
		}
	}

	return api.ReasonRunInProgress, message
}
