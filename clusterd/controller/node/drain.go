package node

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// The app controller evicts the pods of apps from a node that is drained, each when its replacement is
// ready. The drain controller reports the progress, and stops pods without an app at the deadline of a forced drain.
// The move controller moves the volumes, and stops their pods.

const (
	// drainInterval is how often the progress of a drain is updated. It depends on pods on other nodes.
	drainInterval = 2 * time.Second
	// maxDrainWaits limits how many pods the status of a drain explains.
	maxDrainWaits = 10
)

// drainPlan has the progress of the drain of one node, and the pods to stop.
type drainPlan struct {
	status       *api.DrainStatus // nil if the node is not drained
	stop         []workload.Stop
	requeueAfter time.Duration
}

// String returns the plan like a Terraform plan, for golden files and the debug log.
func (p drainPlan) String() string {
	var b strings.Builder
	for _, s := range p.stop {
		fmt.Fprintln(&b, s)
	}

	if st := p.status; st == nil {
		b.WriteString("= no drain\n")
	} else {
		fmt.Fprintf(&b, "= %s left=%d\n", st.Phase, st.Remaining)
	}

	if p.requeueAfter > 0 {
		fmt.Fprintf(&b, "requeue after %s\n", p.requeueAfter)
	}

	return b.String()
}

// appFinder returns the app to which a pod belongs, or nil if it is unknown, and all pods of that app.
type appFinder func(*api.Pod) (*api.App, []*api.Pod)

// computeDrainPlan returns the next step for a node. pods are those on the node, and volumes those that it has or
// moves. images are its loaded images that another node may take. The status stores when the drain started, so that
// another leader can continue it.
func computeDrainPlan(
	n *api.Node, pods []*api.Pod, volumes []*api.Volume, images []*api.Image,
	appOf appFinder, nodes map[string]*api.Node, now time.Time,
) (p drainPlan) {
	drain := n.Effective.Drain
	if drain == nil {
		return p
	}

	st := api.DrainStatus{StartedAt: now}
	if previous := n.Status.Drain; previous != nil {
		st.StartedAt = previous.StartedAt
		st.EndedAt = previous.EndedAt
	}

	p.status = &st

	remaining := workload.Filter(pods, func(pod *api.Pod) bool { return !pod.Status.Phase.HasEnded() })
	slices.SortFunc(remaining, func(a, b *api.Pod) int { return strings.Compare(a.Ref().String(), b.Ref().String()) })

	stopsAt := st.StartedAt.Add(drain.Deadline.D())
	untilDeadline := stopsAt.Sub(now)
	isInTime := untilDeadline > 0

	var restores []string

	for _, v := range volumes {
		switch {
		case holdsDrain(n, v, isInTime):
			st.Volumes++
		case isInTime && isBeingFilled(n, v, pods):
			st.Volumes++

			restores = append(restores,
				fmt.Sprintf("volume %s/%s %s", v.Meta.Namespace, v.Meta.Name, api.DescribeRestore(v).Message))
		}
	}

	var copies []string
	// A loaded image is in no registry, so it is lost with the last node that has it (decision 107). The drain waits
	// for a copy on another node, but only until the deadline.
	if isInTime {
		copies = describeLastCopies(n, images, nodes)
	}

	st.Remaining = len(remaining)
	if st.Remaining+st.Volumes+len(copies) == 0 {
		st.Phase = api.DrainDone
		if st.EndedAt.IsZero() {
			st.EndedAt = now
		}

		return p
	}

	st.EndedAt = time.Time{}
	st.StopsAt = stopsAt
	st.WaitingFor = slices.Concat(describeMoves(n, volumes), restores[:min(len(restores), maxDrainWaits)], copies)

	for _, pod := range remaining {
		isOverdue := !isInTime && workload.StopsAtDeadline(pod, n, nodes)
		if isOverdue && pod.Spec.App == "" && !pod.Meta.IsDeleting() {
			p.stop = append(p.stop, workload.Stop{
				Pod:     pod,
				Reason:  workload.NodeDrained,
				Message: fmt.Sprintf("node %s is drained, and the deadline has passed", n.Meta.Name),
			})
		}

		risk := describeQuorumRisk(n, pod, appOf, nodes)
		// The deadline does not override a quorum. Only a forced drain does (decision 103).
		if !isInTime && risk != "" {
			st.BlockedBy = risk
		}

		if !isInTime && st.BlockedBy == "" {
			st.BlockedBy = describeBlock(n, pod, listMounted(pod, volumes), nodes)
		}

		if len(st.WaitingFor) < maxDrainWaits {
			why := describeWait(n, pod, volumes, appOf)
			if risk != "" {
				why = "keeps running: " + risk
			}

			st.WaitingFor = append(st.WaitingFor, fmt.Sprintf("%s/%s %s", pod.Meta.Namespace, pod.Meta.Name, why))
		}
	}

	switch {
	case isInTime:
		st.Phase = api.DrainRunning
	case st.BlockedBy != "":
		st.Phase = api.DrainBlocked
	default:
		st.Phase = api.DrainDeadline
	}

	p.requeueAfter = workload.Earlier(drainInterval, untilDeadline) // ignores a deadline that has passed

	return p
}

// describeBlock returns why a pod that is left at the deadline may only be stopped by force, or "". mounted are its
// volumes.
func describeBlock(n *api.Node, pod *api.Pod, mounted []*api.Volume, nodes map[string]*api.Node) string {
	name := "pod " + pod.Meta.Namespace + "/" + pod.Meta.Name
	staysForMove := api.StaysForMove(n, mounted)
	isMoving := slices.ContainsFunc(mounted, func(v *api.Volume) bool { return v.Status.Move.IsUnderway() })
	mayStop := workload.StopsAtDeadline(pod, n, nodes)

	switch {
	case api.IsDrainForced(n) || pod.Meta.IsDeleting():
		return ""
	case pod.Spec.Target != "": // the pod of a per_node app only waits for the others
		return ""
	case pod.Spec.App == "" && !mayStop:
		return name + " has not ended"
	case staysForMove && !isMoving:
		return name + " has a volume that cannot move"
	case !staysForMove && !mayStop:
		return name + " has no ready replacement"
	}

	return ""
}

// listMounted returns those of the volumes that a pod mounts.
func listMounted(pod *api.Pod, volumes []*api.Volume) []*api.Volume {
	// The number of replicas can be 0, because the mounts of a pod already name the volumes of its ordinal.
	names := pod.Spec.VolumeNames(0)

	return slices.DeleteFunc(slices.Clone(volumes), func(v *api.Volume) bool {
		return v.Meta.Namespace != pod.Meta.Namespace || !slices.Contains(names, v.Meta.Name)
	})
}

// describeQuorumRisk returns why the drain of a node must not stop a pod, or "".
func describeQuorumRisk(n *api.Node, pod *api.Pod, appOf appFinder, nodes map[string]*api.Node) string {
	if pod.Spec.Ordinal == nil || api.IsDrainForced(n) {
		return ""
	}

	app, members := appOf(pod)
	if app == nil {
		return ""
	}

	return api.DescribeQuorumRisk(app, pod, members, nodes)
}

// holdsDrain reports whether the drain of a node waits for the move of a volume. A move in progress is awaited even
// after the deadline; one that has not started only before it (isInTime). A move that has never had a target is not
// awaited, so it holds up a drain only through its pods.
func holdsDrain(n *api.Node, v *api.Volume, isInTime bool) bool {
	move := v.Status.Move

	switch {
	case n.Status.Health.Verdict == api.VerdictDead || n.Status.Health.Verdict == api.VerdictLeft:
		// A node that is gone cannot send its data.
		return false
	case move.From == n.Meta.Name && (move.IsUnderway() || move.Step == api.MoveVerifying):
		// During MoveVerifying, the target already has the volume, but this node still compares its file.
		return true
	case v.Status.Node != n.Meta.Name || !api.MustLeave(v, n):
		return false
	}

	hasNoTarget := move.Reason == api.ReasonMoveNoTarget && move.To == ""

	return isInTime && !hasNoTarget
}

// isBeingFilled reports whether a volume is about to get data on a node, whose pods these are. It can move only
// afterwards, and whoever switches the drained node off would cut the restore short.
func isBeingFilled(n *api.Node, v *api.Volume, pods []*api.Pod) bool {
	isRestoring := api.Deref(api.DescribeRestore(v)).Reason == api.ReasonRestoring
	if !isRestoring || v.Status.Node != n.Meta.Name || !n.Status.Health.IsLive() {
		return false
	}

	switch attempt := api.FindCopyAttempt(v); attempt.Step {
	case api.CopyStepAnonymizing: // a command that has no pod yet gets none on a drained node
		return slices.ContainsFunc(pods, func(pod *api.Pod) bool { return pod.Spec.Job == attempt.Name })
	case api.CopyStepReleased:
		return true
	}

	return v.Status.Backup.Restore.IsRunning()
}

// describeMoves returns a line for each volume that moves off a node.
func describeMoves(n *api.Node, volumes []*api.Volume) (lines []string) {
	for _, v := range volumes {
		why := api.DescribeMove(v)
		if why == "" && api.MustLeave(v, n) {
			why = "waits for its move to start"
		}

		if why != "" && len(lines) < maxDrainWaits {
			lines = append(lines, fmt.Sprintf("volume %s/%s %s", v.Meta.Namespace, v.Meta.Name, why))
		}
	}

	return lines
}

// describeLastCopies returns a line for each needed image that only drained or unreachable nodes have, n among them.
// It returns none if no other node can take a copy, so the drain of the only node ends with its pods.
func describeLastCopies(n *api.Node, images []*api.Image, nodes map[string]*api.Node) (lines []string) {
	// Copies count per architecture, so a node with another one cannot take the place of n.
	keepsImages := func(name string) bool {
		other := nodes[name]

		return other != nil && !other.Status.Health.Gone() && other.Effective.Drain == nil &&
			other.Status.Arch == n.Status.Arch
	}
	canTakeCopy := func(name string) bool { return keepsImages(name) && nodes[name].Status.Health.Schedulable() }

	for _, image := range images {
		holders := image.Status.Nodes
		isLast := slices.Contains(holders, n.Meta.Name) && !slices.ContainsFunc(holders, keepsImages)

		if isLast && image.Status.Use != "" && len(lines) < maxDrainWaits {
			lines = append(lines, fmt.Sprintf("image %s/%s is being copied to another node",
				image.Meta.Namespace, api.ShortImage(image.Spec.Reference())))
		}
	}

	if len(lines) == 0 || !slices.ContainsFunc(slices.Collect(maps.Keys(nodes)), canTakeCopy) {
		return nil
	}

	return lines
}

// describeWait returns why a pod is still on a node that is drained.
func describeWait(n *api.Node, pod *api.Pod, volumes []*api.Volume, appOf appFinder) string {
	switch {
	case pod.Meta.IsDeleting():
		return "is stopping"
	case pod.Spec.Job != "":
		return "keeps running until it ends, because it belongs to job " + pod.Spec.Job
	case pod.Spec.OneOff != nil:
		return "keeps running until its one-off command ends"
	case pod.Spec.App == "":
		return "keeps running until it ends, because it belongs to no app"
	case pod.Spec.Driver.ServesNode():
		return "stops when the node has no other pods, and no volumes of driver " + pod.Spec.Driver.Name
	case pod.Spec.Target != "": // only pods of per_node apps have a target node
		return "stops after the other pods of the node: it belongs to per_node app " + pod.Spec.App
	case api.StaysForMove(n, listMounted(pod, volumes)):
		return "runs until its volume moves"
	case pod.Spec.HasPeers:
		return "stops when the other members of its app have stayed ready"
	}

	app, pods := appOf(pod)

	replacements := workload.Filter(pods, func(other *api.Pod) bool {
		isStarting := !other.Status.Ready && !other.Meta.IsDeleting() && !other.Status.Phase.HasEnded()
		return isStarting && other.Spec.Node != n.Meta.Name && canReplace(app, pod, other)
	})
	if len(replacements) == 0 {
		return "waits for its app to replace it"
	}

	next := slices.MinFunc(replacements, workload.CompareAge)

	return fmt.Sprintf("waits for its replacement %s: %s", next.Meta.Name, explain.PodMessage(next))
}

// canReplace reports whether another pod of an app would take the place of an evicted one.
func canReplace(app *api.App, evicted, other *api.Pod) bool {
	if evicted.Spec.Ordinal != nil {
		return false // its replacement is created after it has stopped
	}

	if app == nil || app.Status.LastHealthy() == nil {
		return true // there is no healthy revision to prefer
	}

	// A canary or a pod of a failed rollout replaces no pod of the healthy revision, so the message must not name it.
	ro := &app.Status.Rollout
	awaitsPromotion := api.Deref(app.Effective.Update).Canary != nil && !ro.Promoted
	staysOnHealthy := awaitsPromotion && evicted.Spec.Revision != ro.Revision
	if staysOnHealthy || ro.Phase != api.RolloutInProgress {
		return other.Spec.Revision == app.Status.LastHealthy().Revision
	}

	return other.Spec.Revision == ro.Revision
}

// NewDrainLoop returns the controller that reports the progress of drains. It sets IgnoresStatus, so that its writes do
// not fail when others write the status of the node.
func NewDrainLoop() reconcile.Loop {
	return reconcile.Loop{Name: "drain", Watch: listDrainSources(), Reconcile: reconcileDrain, IgnoresStatus: true}
}

// NewDrainPlanner returns the controller of drains for a dry run.
func NewDrainPlanner() workload.Planner {
	plan := func(snap *reconcile.Snapshot, ref api.Ref, now time.Time) workload.Step {
		n := reconcile.Get(snap, api.Nodes, "", ref.Name)
		p := planDrain(snap, n, now)

		step := workload.Step{Stop: p.stop, RequeueAfter: p.requeueAfter}

		// The other planners read only the phase and its times, and each write of a node costs them a plan.
		if api.Deref(p.status).Phase != api.Deref(n.Status.Drain).Phase {
			next := *n
			next.Status.Drain = p.status
			step.Put = []api.Any{&next}
		}

		return step
	}

	return workload.Planner{Watch: listDrainSources(), Plan: plan}
}

func listDrainSources() []reconcile.Source {
	return []reconcile.Source{
		reconcile.On(api.Nodes, func(_ *reconcile.Snapshot, n *api.Node) []api.Ref {
			return reconcile.If(n.Effective.Drain != nil || n.Status.Drain != nil, n.Ref())
		}),
		reconcile.On(api.Pods, func(snap *reconcile.Snapshot, pod *api.Pod) []api.Ref {
			return listDrained(snap, pod.Spec.Node)
		}),
		reconcile.On(api.Volumes, func(snap *reconcile.Snapshot, v *api.Volume) []api.Ref {
			return listDrained(snap, v.Status.Node, v.Status.Move.From)
		}),
	}
}

// listDrained returns those of the nodes that are drained.
func listDrained(snap *reconcile.Snapshot, names ...string) (refs []api.Ref) {
	for _, name := range names {
		if n := reconcile.Get(snap, api.Nodes, "", name); n != nil && n.Effective.Drain != nil {
			refs = append(refs, api.Nodes.Ref("", name))
		}
	}

	return refs
}

// listVolumes returns the volumes that a node has, or has moved and not yet removed.
func listVolumes(snap *reconcile.Snapshot, node string) []*api.Volume {
	// During a move, both indexes have the volume until the target takes it over. It must not count twice.
	moved := slices.DeleteFunc(reconcile.By(snap, api.Volumes, "source", "", node), func(v *api.Volume) bool {
		return v.Status.Node == node
	})

	return append(reconcile.By(snap, api.Volumes, "node", "", node), moved...)
}

func planDrain(snap *reconcile.Snapshot, n *api.Node, now time.Time) drainPlan {
	findApp := func(pod *api.Pod) (*api.App, []*api.Pod) {
		app := reconcile.Get(snap, api.Apps, pod.Meta.Namespace, pod.Spec.App)
		return app, reconcile.By(snap, api.Pods, "app", pod.Meta.Namespace, pod.Spec.App)
	}
	pods := reconcile.By(snap, api.Pods, "node", "", n.Meta.Name)
	volumes := listVolumes(snap, n.Meta.Name)

	return computeDrainPlan(n, pods, volumes, listMovableImages(snap, n), findApp, snap.Nodes(), now)
}

func reconcileDrain(ctx context.Context, r *reconcile.Request) (requeueAfter time.Duration, err error) {
	n := reconcile.Get(r.Snapshot, api.Nodes, "", r.Ref.Name)
	if n == nil {
		return 0, nil
	}

	p := planDrain(r.Snapshot, n, api.Now())

	isUnchanged := reflect.DeepEqual(p.status, n.Status.Drain)
	if isUnchanged && len(p.stop) == 0 {
		return p.requeueAfter, nil
	}

	r.LogPlan(p)

	if err := stopPods(ctx, r, n, p.stop); err != nil {
		return 0, err
	}

	if !isUnchanged {
		if err := writeProgress(ctx, r, n, p.status); err != nil {
			return 0, err
		}
	}

	return p.requeueAfter, nil
}

func stopPods(ctx context.Context, r *reconcile.Request, n *api.Node, stops []workload.Stop) error {
	// nil: there are no ended pods to remove.
	if err := batch.Apply(ctx, r, workload.DeletePods(nil, stops)); err != nil {
		return fmt.Errorf("stop the remaining pods of %s: %w", n.Ref(), err)
	}

	for _, s := range stops {
		e := api.NewWarning(eventSource, api.ReasonDrained, "%s is stopped: %s", s.Pod.Meta.Name, s.Message)
		_ = r.Client.RecordEvent(ctx, s.Pod.Ref(), e) // the change is made, so a lost event is not an error
	}

	return nil
}

// writeProgress writes the status of a drain, and records an event when its phase changes. A nil status
// means that the node is not drained any more.
func writeProgress(ctx context.Context, r *reconcile.Request, n *api.Node, status *api.DrainStatus) error {
	next := *n
	next.Status.Drain = status

	_, err := client.Of(r.Client, api.Nodes).PutPart(ctx, &next, "drain")
	if batch.IsGone(err) {
		return nil
	}

	if err != nil {
		return fmt.Errorf("write the progress of the drain of %s: %w", n.Ref(), err)
	}

	previous := api.Deref(n.Status.Drain)
	current := api.Deref(status)
	if previous.Phase == current.Phase {
		return nil
	}

	e := api.Event{
		Reason:  api.ReasonDraining,
		Message: current.Summary(),
		By:      eventSource,
		Warning: current.Phase == api.DrainDeadline || current.Phase == api.DrainBlocked,
	}

	switch {
	case status == nil:
		e.Reason = api.ReasonResumed
		e.Message = "the drain has ended"
	case current.Phase == api.DrainBlocked:
		e.Reason = api.ReasonDrainBlocked
	case current.Phase == api.DrainDone:
		e.Reason = api.ReasonDrained
	}

	r.Log.Info("drain progress changed", "ref", n.Ref(), "message", e.Message)
	_ = r.Client.RecordEvent(ctx, n.Ref(), e) // the log has it

	return nil
}

// listMovableImages leaves out the images that taints keep off all other nodes. A drain would wait for them in vain.
func listMovableImages(snap *reconcile.Snapshot, from *api.Node) (images []*api.Image) {
	nodes := slices.Collect(maps.Values(snap.Nodes()))

	for _, image := range reconcile.List(snap, api.Images, "") {
		ns := reconcile.Get(snap, api.Namespaces, "", api.FindImageOwner(image))
		mayTake := func(n *api.Node) bool { return n.Effective.Drain == nil && n.Effective.FindImageTaint(ns) == "" }

		if slices.Contains(image.Status.Nodes, from.Meta.Name) && slices.ContainsFunc(nodes, mayTake) {
			images = append(images, image)
		}
	}

	return images
}
