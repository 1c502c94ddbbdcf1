package app

import (
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// eventSource is api.Event.By of the events that this package records.
const eventSource = "app"

// Plan is the next step for one app. It is applied in one transaction, which requires that the app
// has not changed since.
type Plan struct {
	changes

	Status api.AppStatus

	// StartsRollout is true if the plan starts a rollout. The declared spec is then stored in it.
	StartsRollout bool
	// Rollback is the declared spec to restore, or nil. RollbackTo is the number of the rollout
	// that had it, whose image digests are restored as well.
	Rollback   json.RawMessage
	RollbackTo int64

	failure          *api.Cause       // in Status, if the plan fails a rollout; its log lines are still to be read
	restores         []contentRestore // of configs, with a rollback
	keepsScale       bool             // Rollback has a number of pods with which its code has not run
	allowedSurge     int              // pods that may exist in addition to the desired ones
	createsWithNodes bool             // the pods have nodes, and are created in few writes
	finalizesApp     bool             // the app itself is removed
}

// changes is what one step of the planning returns, and a plan has the sum of them.
type changes struct {
	Finalize []*api.Pod      // ended pods, to be removed for good
	Stop     []workload.Stop // running pods
	Create   []*api.Pod
	Volumes  []*api.Volume // of ordinals, to be created or changed

	refused      *api.Cause // why the API refuses the first pod or volume that is left out
	events       []api.Event
	requeueAfter time.Duration // 0 if only a change of the cluster can lead to another plan
}

// String returns the plan like a Terraform plan, for golden files and the debug log.
func (p Plan) String() string {
	var b strings.Builder
	for _, pod := range p.Finalize {
		fmt.Fprintf(&b, "x %s %s\n", pod.Meta.Name, cmp.Or(pod.Status.Phase, api.PhasePending))
	}

	for _, s := range p.Stop {
		fmt.Fprintln(&b, s)
	}

	for _, v := range p.Volumes {
		action := "~"
		if v.Meta.UID == "" {
			action = "+"
		}

		fmt.Fprintf(&b, "%s volume %s %s", action, v.Meta.Name, v.Spec.Size)

		if !*v.Spec.WithDefaults().DeletionProtection {
			b.WriteString(" unprotected")
		}

		b.WriteByte('\n')
	}

	for _, pod := range p.Create {
		fmt.Fprintf(&b, "+ %s %s", pod.Meta.Name, api.ShortImage(pod.Spec.Image))

		if pod.Spec.Target != "" {
			fmt.Fprintf(&b, " on %s", pod.Spec.Target)
		}

		if pod.Spec.MayBorrow { // it may share the reserved resources of an old pod
			b.WriteString(" (may borrow)")
		}

		if pod.Spec.FailsFast {
			b.WriteString(" (fails fast)")
		}

		if pod.Spec.Wake != nil {
			fmt.Fprintf(&b, " (awaited, preferably on %s)", pod.Spec.Wake.Node)
		}

		b.WriteByte('\n')
	}

	if p.finalizesApp {
		b.WriteString("x the app\n")
	}

	if p.Rollback != nil {
		fmt.Fprintf(&b, "< %s\n", p.Rollback)
	}

	for _, r := range p.restores {
		fmt.Fprintln(&b, r)
	}

	writeStatus(&b, p.Status)

	if p.requeueAfter > 0 {
		fmt.Fprintf(&b, "requeue after %s\n", p.requeueAfter)
	}

	return b.String()
}

func writeStatus(b *strings.Builder, st api.AppStatus) {
	fmt.Fprintf(b, "= desired=%d replicas=%d ready=%d updated=%d", st.Desired, st.Replicas, st.Ready, st.Updated)

	if st.Failures > 0 {
		fmt.Fprintf(b, " failures=%d", st.Failures)
	}

	if st.Unrouted {
		b.WriteString(" unrouted")
	}

	if st.Epoch > 0 {
		fmt.Fprintf(b, " epoch=%d", st.Epoch)
	}

	if st.Reason != "" {
		fmt.Fprintf(b, " (%s)", st.Reason)
	}

	b.WriteByte('\n')

	if st.Missing != nil {
		fmt.Fprintf(b, "= missing: %s\n", st.Missing.Reason)
	}

	for i, r := range append([]api.Rollout{st.Rollout}, st.History...) {
		// Generation 0 means that the app has had no rollout yet.
		if r.Generation == 0 {
			continue
		}

		marker := " " // of the history
		if i == 0 {
			marker = "="
		}

		fmt.Fprintf(b, "%s generation %d revision %s %s", marker, r.Generation, r.Revision, r.Phase)

		if r.Phase == api.RolloutInProgress && r.Wave > 0 {
			fmt.Fprintf(b, " wave %d/%d", r.Wave, r.Waves)
		}

		if r.Reason != "" {
			fmt.Fprintf(b, " (%s)", r.Reason)
		}

		if r.Cause != nil {
			fmt.Fprintf(b, ": %s", r.Cause.Reason)
		}

		b.WriteByte('\n')
	}
}

// Writes returns the writes of the plan, except those of p.restores, which come from restoreContents. The status comes
// after the changes that it reports. app is nil if it does not exist any more.
func (p Plan) Writes(ref api.Ref, app *api.App) []batch.Write {
	writes := workload.DeletePods(p.Finalize, p.Stop)
	for _, v := range p.Volumes {
		if v.Meta.UID == "" {
			writes = append(writes, batch.Create(api.Volumes, v))
		} else {
			writes = append(writes, batch.Put(api.Volumes, v))
		}
	}

	if p.createsWithNodes {
		writes = append(writes, batch.CreatePods(p.Create)...)
	} else {
		for _, pod := range p.Create {
			writes = append(writes, batch.Create(api.Pods, pod))
		}
	}

	switch {
	case app == nil:
	case p.finalizesApp:
		writes = append(writes, batch.Finalize(ref, app.Meta.UID))
	case !reflect.DeepEqual(p.Status, app.Status):
		o := *app
		o.Status = p.Status
		writes = append(writes, batch.PutStatus(api.Apps, &o))
	}

	// The rollout in the status above already has the generation that this write creates.
	if p.Rollback != nil {
		declared := client.Declared{
			Kind: api.Apps.Name,
			Spec: p.Rollback,
			Meta: api.Meta{Name: ref.Name, Namespace: ref.Namespace, UID: app.Meta.UID, Labels: app.Meta.Labels},
		}
		writes = append(writes, batch.RestoreApp(ref, declared, p.RollbackTo))
	}

	return writes
}

func (c *changes) add(other changes) {
	c.Finalize = append(c.Finalize, other.Finalize...)
	c.Stop = append(c.Stop, other.Stop...)
	c.Create = append(c.Create, other.Create...)
	c.Volumes = append(c.Volumes, other.Volumes...)
	c.refused = cmp.Or(c.refused, other.refused)
	c.events = append(c.events, other.events...)
	c.requeue(other.requeueAfter)
}

func (c *changes) stopPod(pod *api.Pod, reason api.Reason, message string) {
	c.Stop = append(c.Stop, workload.Stop{Pod: pod, Reason: reason, Message: message})
}

// waitForRefused reports in the status why the API refuses a pod or volume, and retries later.
func (c *changes) waitForRefused(refusal *api.Cause) {
	c.refused = cmp.Or(c.refused, refusal)
	c.requeue(batch.RefusalRetry)
}

// requeue makes sure that the next plan is computed after d at the latest. It ignores delays that
// are not positive.
func (c *changes) requeue(d time.Duration) { c.requeueAfter = workload.Earlier(c.requeueAfter, d) }

func (c *changes) addEvent(reason api.Reason, format string, args ...any) {
	c.events = append(c.events, api.NewEvent(eventSource, reason, format, args...))
}

func (c *changes) addWarning(reason api.Reason, format string, args ...any) {
	c.events = append(c.events, api.NewWarning(eventSource, reason, format, args...))
}
