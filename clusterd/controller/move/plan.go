package move

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/volumehold"
)

// Volumes that share a pod move as one group, from a source node to a target. An attempt has these steps (decision 94):
//   - copying: the source copies in rounds while the pods run.
//   - stopping: the pods stop.
//   - switching: the source sends the last round, and seals its file, so that no pod can mount it.
//   - verifying: the commit has given the volumes to the target. The source compares its file, and removes it.
//
// Without an attempt, a move is waiting. The members of a stateful app are its ordinals.

const (
	// eventSource is api.Event.By of the events that this package records.
	eventSource = "move"
	// maxDowntime is how long the last round may be expected to take without the consent of a user.
	maxDowntime = 3 * time.Second
	// The delay after a failed attempt doubles, because each one may restart the pods.
	minRetryDelay = time.Second
	maxRetryDelay = 10 * time.Minute
	// targetInterval is how often a move looks for a target. Pods of other namespaces may have made room.
	targetInterval = 5 * time.Second
)

// state is the observed state of one namespace. The lists are sorted by name.
type state struct {
	volumes []*api.Volume
	pods    []*api.Pod
	apps    []*api.App
	jobs    []*api.Job
	nodes   map[string]*api.Node

	findTarget func([]*api.Volume, []*api.Pod, func(node string) bool) (target, problem string)
	newID      string // for an attempt that this plan starts
	now        time.Time
}

// plan has the next step of one group of volumes. One at a time, so that each decision knows of the previous ones.
type plan struct {
	changes      []change
	stop         []workload.Stop
	requeueAfter time.Duration
}

// change is the next node and move of a volume.
type change struct {
	volume *api.Volume
	node   string
	move   api.VolumeMove
}

// apply returns a copy of the volume with the change.
func (c change) apply() *api.Volume {
	next := *c.volume
	next.Status.Node = c.node
	next.Status.Move = c.move

	return &next
}

// String returns the plan like a Terraform plan, for golden files and the debug log.
func (p plan) String() string {
	var b strings.Builder

	for _, c := range p.changes {
		fmt.Fprintf(&b, "~ %s on %s: %s", c.volume.Meta.Name, c.node, cmp.Or(c.move.Step, "no move"))

		if c.move.To != "" {
			fmt.Fprintf(&b, ", to %s", c.move.To)
		}

		if c.move.Reason != "" {
			fmt.Fprintf(&b, " (%s)", c.move.Reason)
		}

		b.WriteByte('\n')

		for _, e := range c.listEvents() {
			fmt.Fprintf(&b, "! %s\n", e.Reason)
		}
	}

	for _, stop := range p.stop {
		fmt.Fprintln(&b, stop)
	}

	if p.requeueAfter > 0 {
		fmt.Fprintf(&b, "requeue after %s\n", p.requeueAfter)
	}

	return cmp.Or(b.String(), "no changes\n")
}

// listEvents returns an event if the step or the reason changes.
func (c change) listEvents() []api.Event {
	previous := c.volume.Status.Move
	if c.move.Step == previous.Step && c.move.Reason == previous.Reason {
		return nil
	}

	e := api.Event{
		Reason:  cmp.Or(c.move.Reason, api.ReasonVolumeMoving),
		Message: api.DescribeMove(c.apply()),
		Warning: c.move.Reason != "" && c.move.Reason != api.ReasonMoveAwaitsPods,
		By:      eventSource,
	}

	switch {
	case c.move.Step == api.MoveMismatch:
		return nil // the volume controller raises the warning
	case c.move.Step != "": // the move goes on; in the cases below it has ended
	case !previous.IsCommitted():
		e.Reason = api.ReasonCancelled
		e.Message = "stays on node " + c.node
	case c.volume.Status.CurrentCopy().Phase == api.CopyRemoved:
		e.Reason = api.ReasonMoved
		e.Message = fmt.Sprintf("has moved to node %s, and node %s has removed its file", c.node, previous.From)
	default:
		e.Reason = api.ReasonMoved
		e.Message = fmt.Sprintf("has moved to node %s, but node %s has not confirmed that the copy matches the "+
			"original, and may still have the original", c.node, previous.From)
		e.Warning = true
	}

	return []api.Event{e}
}

// planner computes a plan.
type planner struct {
	plan
	state
}

// computePlan returns the first step that a move of the namespace can take.
func computePlan(s state) plan {
	p := &planner{state: s}
	users := s.listUsers()
	isPlanned := map[*api.Volume]bool{}

	for _, v := range s.volumes {
		switch move := v.Status.Move; {
		case isPlanned[v]:
		case move.IsCommitted():
			p.finish(v)
		case !api.IsMovable(v):
			p.set(v, v.Status.Node, api.VolumeMove{})
		case move.Step != "" || s.mustLeave(v):
			g := s.findGroup(v, users)
			for _, member := range g.volumes {
				// planGroup leaves a committed move alone, so such a volume still needs its own turn, for finish.
				isPlanned[member] = !member.Status.Move.IsCommitted()
			}

			p.planGroup(g)
		}

		if len(p.changes)+len(p.stop) > 0 {
			break
		}
	}

	return p.plan
}

func (s state) mustLeave(v *api.Volume) bool {
	n := s.nodes[v.Status.Node]
	return api.IsMisplaced(v) || (n != nil && api.MustLeave(v, n))
}

// set plans the next node and move of a volume, unless it has that move already. The node never changes alone.
func (p *planner) set(v *api.Volume, node string, move api.VolumeMove) {
	if move != v.Status.Move {
		p.changes = append(p.changes, change{volume: v, node: node, move: move})
	}
}

// setAll gives the volumes of a group a move. One whose previous move is being verified keeps that.
func (p *planner) setAll(g group, move api.VolumeMove) {
	for _, v := range g.volumes {
		if !v.Status.Move.IsCommitted() {
			p.set(v, v.Status.Node, move)
		}

		move.Reserves = api.Resources{} // the first volume reserves for the pods of the whole group
	}
}

func (p *planner) requeue(d time.Duration) { p.requeueAfter = workload.Earlier(p.requeueAfter, d) }

// planGroup plans the next step of a group. The first rule that applies wins:
//  1. A move that is no longer needed is cancelled, and one with conflicting targets waits.
//  2. A sealed copy is committed, even if the source is down: the target has all data.
//  3. The move waits while the source cannot copy. That does not count as a failure.
//  4. An attempt starts, fails or advances. While it is switching, it only waits for the seal.
func (p *planner) planGroup(g group) {
	move := g.move()
	declared := g.findDeclaredNode()
	// An attempt is never resumed or redirected: if its volumes or target have changed, a new one starts (decision 94).
	isOnCourse := g.isInOneAttempt() && cmp.Or(declared, move.To) == move.To

	if !slices.ContainsFunc(g.volumes, p.mustLeave) {
		p.setAll(g, api.VolumeMove{})
		return
	}

	if conflict := describeConflict(g, declared); conflict != "" {
		p.setAll(g, p.newWaiting(g, api.ReasonMoveBlocked, conflict))
		return
	}

	failure := p.findFailure(g)
	obstacle := p.findObstacle(g)

	switch {
	case isOnCourse && failure == "" && move.Step == api.MoveSwitching && g.hasReached(api.CopySealed):
		p.commit(g)
	case obstacle != "":
		p.setAll(g, p.newWaiting(g, api.ReasonMoveBlocked, obstacle))
	case !isOnCourse:
		p.start(g, declared)
	case failure != "":
		p.fail(g, failure)
	case move.Step == api.MoveCopying:
		p.stopWhenReady(g)
	case move.Step == api.MoveStopping:
		p.stopPods(g)
	}
}

// newWaiting returns the move of a group without an attempt. The move still names the previous target, so that this
// node keeps the data that it has received.
func (p *planner) newWaiting(g group, reason api.Reason, message string) api.VolumeMove {
	previous := g.move()

	return api.VolumeMove{
		Step:      api.MoveWaiting,
		From:      g.volumes[0].Status.Node,
		To:        previous.To,
		Reason:    reason,
		Message:   message,
		StartedAt: cmp.Or(previous.StartedAt, p.now),
		Failures:  previous.Failures,
		RetryAt:   previous.RetryAt,
	}
}

// describeConflict returns a message if a volume cannot follow its group, because it declares another target or its
// current node. Otherwise it returns "".
func describeConflict(g group, declared string) string {
	for _, v := range g.volumes {
		if node := v.Effective.Node; node != "" && (node != declared || node == v.Status.Node) {
			return fmt.Sprintf("it moves together with the other volumes of its pods, "+
				"but volume %s declares node %s. Set the same node in all of these volumes, or in none",
				v.Meta.Name, node)
		}
	}

	return ""
}

// findObstacle returns why the source cannot copy the volumes of a group now, or "".
func (p *planner) findObstacle(g group) string {
	source := p.nodes[g.volumes[0].Status.Node]
	if source == nil || source.Status.Health.Gone() {
		return "only that node has the data, and it is not running: bring it back"
	}

	// g.absent has a stand-in for each app or job that would mount the volumes, but has no pod now.
	for _, pod := range slices.Concat(g.pods, g.absent) {
		if app := p.findApp(pod.Spec.App); app != nil && app.Effective.StaysWithHost() {
			return fmt.Sprintf("app %s also writes to the host directory %s, which cannot move: "+
				"remove that mount, or drain with --volumes wait", app.Meta.Name, app.Effective.WritesHost())
		}
	}

	for _, v := range g.volumes {
		switch st := v.Status; {
		case st.Move.IsCommitted():
			return fmt.Sprintf("the previous move of volume %s has not ended", v.Meta.Name)
		case volumehold.MayBeStale(st.Hold):
			return fmt.Sprintf("the data of volume %s has not been confirmed since the cluster was restored",
				v.Meta.Name)
		case api.FindPendingRestore(v) != nil:
			return fmt.Sprintf("volume %s is being restored: to start again on its declared node, run %s",
				v.Meta.Name, api.VolumeCommand("restore", v))
		case !st.Data.HasExisted() || st.Data.New:
			return fmt.Sprintf("volume %s has no data yet, and moves when its first pod has started", v.Meta.Name)
		case st.Data.Reason == api.ReasonDataMissing || st.Data.Reason == api.ReasonVolumeDamaged:
			return fmt.Sprintf("volume %s has a problem: %s", v.Meta.Name, st.Data.Message)
		case g.findDeclaredNode() == "" && hasLocalBackups(v):
			return fmt.Sprintf("volume %s has its backups in the directory %s of that node, where they would stay: "+
				"set backup.to to a bucket, or copy the directory to another node and set the volume's node to that "+
				"one, or drain with --volumes wait", v.Meta.Name, v.Effective.Backup.To)
		}
	}

	return ""
}

// hasLocalBackups reports whether the backups of a volume are on a disk that only its node has.
func hasLocalBackups(v *api.Volume) bool {
	backup := v.Effective.Backup
	return backup.IsEnabled() && api.IsDirectoryRepository(backup.To) && !v.Status.Backup.Shared
}

// findFailure returns why the attempt of a group cannot succeed, or "".
func (p *planner) findFailure(g group) string {
	for _, v := range g.volumes {
		if report := v.Status.CurrentCopy(); report.Phase == api.CopyFailed {
			return cmp.Or(report.Message, "the source node has reported no reason")
		}
	}

	switch target := p.nodes[g.move().To]; {
	case target == nil || target.Status.Health.Gone():
		return "the target node is not running"
	case target.Effective.Closed() != "":
		return "the target node is " + target.Effective.Closed()
	}

	return ""
}

// fail ends an attempt. The pods keep running on the source, or start there again.
func (p *planner) fail(g group, failure string) {
	move := p.newWaiting(g, api.ReasonMoveFailed, "")

	move.RetryAt = p.now.Add(wait.ComputeDelay(minRetryDelay, maxRetryDelay, move.Failures))
	move.Failures++
	move.Message = fmt.Sprintf("attempt %d to copy it to node %s has failed, and the next one starts at %s: %s",
		move.Failures, move.To, move.RetryAt.Format(time.TimeOnly+" MST"), failure)

	p.setAll(g, move)
}

// start starts an attempt if a node fits. declared is the node that the volumes declare, or "" for any.
func (p *planner) start(g group, declared string) {
	previous := g.move()
	isSameTarget := cmp.Or(declared, previous.To) == previous.To

	// Wait for the backoff after a failed attempt, unless the user has declared another target since.
	if clock.IsWaiting(previous.RetryAt, maxRetryDelay, p.now) && previous.Step == api.MoveWaiting && isSameTarget {
		p.requeue(previous.RetryAt.Sub(p.now))
		return
	}

	target, problem := p.chooseTarget(g, declared)
	if target == "" {
		p.setAll(g, p.newWaiting(g, api.ReasonMoveNoTarget, problem))
		p.requeue(targetInterval)

		return
	}

	move := p.newWaiting(g, "", "")
	move.Step = api.MoveCopying
	move.ID = p.newID
	move.To = target
	move.RetryAt = time.Time{}
	move.Reserves = g.sumRequests()

	p.setAll(g, move)
}

// chooseTarget returns a node for a group, or else the problem. The previous target has a part of the data, so it is
// the first choice. After every second failure, the other nodes are tried first.
func (p *planner) chooseTarget(g group, declared string) (target, problem string) {
	source := g.volumes[0].Status.Node
	previous := g.move()

	switch {
	case declared != "" && p.nodes[declared] == nil:
		return "", "node " + declared + " does not exist"
	case declared != "":
		return p.findTargetAmong(g, func(node string) bool { return node == declared })
	}

	// Nodes with the volume of another member are avoided, so that the loss of one node does not take two members.
	members := p.findMemberVolumes(g)
	delete(members, source) // it is no candidate anyway, so the message below must not name its volume

	isAllowed := func(node string) bool { return node != source && members[node] == "" }

	if previous.To != "" {
		isFirstChoice := func(node string) bool { return isAllowed(node) && node == previous.To }
		if previous.Failures > 0 && previous.Failures%2 == 0 {
			isFirstChoice = func(node string) bool { return isAllowed(node) && node != previous.To }
		}

		if target, _ = p.findTargetAmong(g, isFirstChoice); target != "" {
			return target, ""
		}
	}

	target, problem = p.findTargetAmong(g, isAllowed)
	if target != "" {
		return target, ""
	}

	if len(members) > 0 {
		names := slices.Sorted(maps.Values(members))
		problem += ", apart from the nodes that have volumes of other members (" + strings.Join(names, ", ") + ")"
	}

	return "", problem + "; add a node, or drain with --volumes wait"
}

// findTargetAmong returns an allowed node that fits the volumes of a group, and the pods that will follow them.
func (p *planner) findTargetAmong(g group, isAllowed func(node string) bool) (target, problem string) {
	return p.findTarget(g.volumes, append(g.listFollowers(), g.absent...), isAllowed)
}

// stopWhenReady stops the pods of a group when its copies are ready, and nothing speaks against that.
func (p *planner) stopWhenReady(g group) {
	move := g.move()
	move.Reason = ""
	move.Message = ""
	move.Reserves = g.sumRequests()

	isReady := g.hasReached(api.CopyReady)
	if isReady {
		move.Reason, move.Message = p.findObjection(g)
	}

	if !isReady || move.Reason != "" {
		p.setAll(g, move)
		return
	}

	// The copy may have taken long, so check the target again before any pod stops. With two members of a stateful
	// app on it, the loss of one node would take both.
	if member := p.findMemberVolumes(g)[move.To]; member != "" && g.findDeclaredNode() == "" {
		p.fail(g, "the target node now has volume "+member+", which belongs to another member of the app")
		return
	}

	if target, problem := p.findTargetAmong(g, func(node string) bool { return node == move.To }); target == "" {
		p.fail(g, problem)
		return
	}

	p.stopPods(g)
}

// findObjection returns why the pods of a group may not stop now. The reason is "" if they may. With the consent of a
// user, only quorums count. After the deadline of a drain, only quorums and jobs do.
func (p *planner) findObjection(g group) (api.Reason, string) {
	running := workload.Filter(g.listBound(), func(pod *api.Pod) bool { return !pod.Meta.IsDeleting() })
	consentCommand := api.VolumeCommand("move", g.volumes[0]) + " --now"
	source := p.nodes[g.move().From]
	hasConsent := slices.ContainsFunc(g.volumes, func(v *api.Volume) bool { return v.Status.HasConsent() })

	// A user can accept the risk to a quorum. Consent is enough for that, but a drained node needs a forced drain.
	mayRiskQuorum := hasConsent
	forceCommand := consentCommand

	if source.Effective.Drain != nil {
		mayRiskQuorum = api.IsDrainForced(source)
		forceCommand = "clusterd node drain " + source.Meta.Name + " --force"
	}

	for _, pod := range running {
		if risk := p.describeQuorumRisk(pod); risk != "" && !mayRiskQuorum {
			return api.ReasonMoveAwaitsPods,
				"waits, because " + risk + "; to move it anyway and risk the quorum, run " + forceCommand
		}

		// Early in a drain, a member that has just failed may still count as ready in the quorum check above.
		if left := workload.UntilPeersKnown(pod, source, p.now); left > 0 {
			p.requeue(left)
			return api.ReasonMoveAwaitsPods, "waits until the other members of app " + pod.Spec.App + " have stayed ready"
		}
	}

	// A drain is blocked only after its deadline, so both phases mean that the deadline has passed.
	phase := api.Deref(source.Status.Drain).Phase
	isOverdue := phase == api.DrainDeadline || phase == api.DrainBlocked
	hasJob := slices.ContainsFunc(running, func(pod *api.Pod) bool { return pod.Spec.App == "" })
	awaitsJob := hasJob && !api.IsDrainForced(source)

	if hasConsent || (isOverdue && !awaitsJob) {
		return "", ""
	}

	wayOut := "; to stop its pods anyway, run " + consentCommand

	for _, v := range g.volumes {
		if report := v.Status.CurrentCopy(); len(running) > 0 && report.Downtime.D() > maxDowntime {
			return api.ReasonMoveNeedsConsent, fmt.Sprintf("its pods would be down for about %s, because %s%s",
				report.Downtime.D().Round(time.Second), report.Message, wayOut)
		}
	}

	for _, pod := range running {
		if pod.Spec.App == "" { // such as that of a job, which would lose its work
			return api.ReasonMoveAwaitsPods, "waits until pod " + pod.Meta.Name + " has ended" + wayOut
		}

		// Stopping an unready pod costs no availability. A pod with an ordinal has passed the quorum check above.
		if pod.Status.Ready && pod.Spec.Ordinal == nil && !p.canSpare(g, pod.Spec.App) {
			return api.ReasonMoveAwaitsPods, "waits until more pods of app " + pod.Spec.App + " are ready" + wayOut
		}
	}

	return "", ""
}

// describeQuorumRisk returns why a stateful app cannot spare a pod, or "".
func (s state) describeQuorumRisk(pod *api.Pod) string {
	app := s.findApp(pod.Spec.App)
	if app == nil {
		return ""
	}

	members := workload.Filter(s.pods, func(other *api.Pod) bool { return other.Spec.App == pod.Spec.App })

	return api.DescribeQuorumRisk(app, pod, members, s.nodes)
}

// findApp returns the app with a name, or nil.
func (s state) findApp(name string) *api.App {
	for _, app := range s.apps {
		if app.Meta.Name == name {
			return app
		}
	}

	return nil
}

// canSpare reports whether an app keeps min_available without the pods of a group. If its other pods are too few for
// that, all of them must be ready.
func (p *planner) canSpare(g group, name string) bool {
	app := p.findApp(name)
	if app == nil {
		return true
	}

	others := api.Desired(app)
	ready := 0

	for _, pod := range p.pods {
		switch {
		case pod.Spec.App != name || pod.Meta.IsDeleting():
		case slices.Contains(g.pods, pod):
			others--
		case pod.Status.Ready:
			ready++
		}
	}

	return ready >= min(api.MinAvailable(app), others)
}

// stopPods stops the pods of a group, and asks for the last round when all have ended.
func (p *planner) stopPods(g group) {
	move := g.move()
	move.Step = api.MoveStopping
	move.Reason = ""
	move.Message = ""

	bound := g.listBound()
	if len(bound) == 0 {
		move.Step = api.MoveSwitching
	}

	p.setAll(g, move)

	for _, pod := range bound {
		if !pod.Meta.IsDeleting() {
			p.stop = append(p.stop, workload.Stop{
				Pod:     pod,
				Reason:  api.ReasonVolumeMoving,
				Message: fmt.Sprintf("volume %s moves to node %s", g.volumes[0].Meta.Name, move.To),
			})
		}
	}
}

// commit gives the volumes of a group to the target.
func (p *planner) commit(g group) {
	for _, v := range g.volumes {
		move := v.Status.Move
		move.Step = api.MoveVerifying
		move.Digest = v.Status.Copy.Digest
		move.Reserves = api.Resources{}

		p.set(v, move.To, move)
	}
}

// finish ends a committed move when the source has removed its file. It does not wait for a deleted source, nor for one
// that is not running if the volume has to be deleted or moved again. The file then stays there as an orphaned volume.
// While the move waits, its message completes the sentence "node X removes its file".
func (p *planner) finish(v *api.Volume) {
	move := v.Status.Move
	report := v.Status.CurrentCopy()
	source := p.nodes[move.From]

	isSourceGone := source == nil || source.Status.Health.Gone()
	cannotWait := source == nil || v.Meta.IsDeleting() || p.mustLeave(v)

	switch {
	case report.Phase == api.CopyRemoved, isSourceGone && cannotWait:
		move = api.VolumeMove{}
	case move.Step == api.MoveMismatch: // stays until a user has chosen one of the two files
	case report.Phase == api.CopyDiffers:
		move.Step = api.MoveMismatch
		move.Message = report.Message
	case isSourceGone:
		move.Message = "when it is running again"
	case v.Status.Phase == api.VolumeLost:
		move.Message = "when the data is available on node " + move.To
	case report.Phase == api.CopyFailed:
		move.Message = "when it can: " + report.Message
	default:
		move.Message = ""
	}

	p.set(v, v.Status.Node, move)
}
