package job

import (
	"cmp"
	"fmt"
	"reflect"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// eventSource is api.Event.By of the events that this package records.
const eventSource = "job"

// Limits of one plan, which has to fit into one transaction. The next plan follows at once.
const (
	maxCreated = 100 // pods
	maxDeleted = 100 // pods that are stopped or removed
)

// plan is the next step for one job. It is applied in one transaction.
type plan struct {
	finalize []*api.Pod // ended pods, to be removed for good with their logs
	stop     []workload.Stop
	create   []*api.Pod
	status   api.JobStatus

	overdue      *api.Cause // in status, if a run has passed its deadline; its log lines are still to be read
	finalizesJob bool       // the job itself is removed
	events       []api.Event
	requeueAfter time.Duration // 0 if only a change of the cluster can lead to another plan
}

// String returns the plan like a Terraform plan, for golden files and the debug log.
func (p plan) String() string {
	var b strings.Builder
	for _, pod := range p.finalize {
		fmt.Fprintf(&b, "x %s %s\n", pod.Meta.Name, cmp.Or(pod.Status.Phase, api.PhasePending))
	}

	for _, s := range p.stop {
		fmt.Fprintln(&b, s)
	}

	for _, pod := range p.create {
		fmt.Fprintf(&b, "+ %s %s\n", pod.Meta.Name, api.ShortImage(pod.Spec.Image))
	}

	if p.finalizesJob {
		b.WriteString("x the job\n")
	}

	for _, r := range p.status.Runs {
		fmt.Fprintf(&b, "= %s %s", r.Name, r.Phase)

		// A skipped run has no pods. Its entry can stand for several ticks, the times at which a run was due.
		if r.Phase != api.RunSkipped {
			fmt.Fprintf(&b, " succeeded=%d failed=%d active=%d", r.Succeeded, r.Failed, r.Active)
		} else if r.Ticks > 1 {
			fmt.Fprintf(&b, " ticks=%d", r.Ticks)
		}

		if r.Reason != "" {
			fmt.Fprintf(&b, " (%s)", r.Reason)
		}

		b.WriteByte('\n')
	}

	if p.status.Reason != "" {
		fmt.Fprintf(&b, "= %s\n", p.status.Reason)
	}

	if !p.status.Next.IsZero() {
		fmt.Fprintf(&b, "next %s\n", p.status.Next.Format(time.RFC3339))
	}

	if p.status.Missing != nil {
		fmt.Fprintf(&b, "= missing: %s\n", p.status.Missing.Reason)
	}

	if p.requeueAfter > 0 {
		fmt.Fprintf(&b, "requeue after %s\n", p.requeueAfter)
	}

	return b.String()
}

// writes returns the writes of the plan. job is nil if it does not exist any more.
func (p plan) writes(ref api.Ref, job *api.Job) []batch.Write {
	writes := workload.DeletePods(p.finalize, p.stop)
	for _, pod := range p.create {
		writes = append(writes, batch.Create(api.Pods, pod))
	}

	switch {
	case job == nil:
	case p.finalizesJob:
		writes = append(writes, batch.Finalize(ref, job.Meta.UID))
	case !reflect.DeepEqual(p.status, job.Status):
		o := *job
		o.Status = p.status
		writes = append(writes, batch.PutStatus(api.Jobs, &o))
	}

	return writes
}

// limitSize shortens the plan so that it fits into one transaction.
func (p *plan) limitSize() {
	p.create = p.create[:min(len(p.create), maxCreated)]
	p.stop = p.stop[:min(len(p.stop), maxDeleted)]
	p.finalize = p.finalize[:min(len(p.finalize), maxDeleted-len(p.stop))]
}

// requeue makes sure that the next plan is computed after d at the latest. It ignores delays that are
// not positive.
func (p *plan) requeue(d time.Duration) { p.requeueAfter = workload.Earlier(p.requeueAfter, d) }

func (p *plan) addEvent(reason api.Reason, format string, args ...any) {
	p.events = append(p.events, api.NewEvent(eventSource, reason, format, args...))
}

func (p *plan) addWarning(reason api.Reason, format string, args ...any) {
	p.events = append(p.events, api.NewWarning(eventSource, reason, format, args...))
}
