package upgrade

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// reboot is one run of clusterd node reboot.
//
// It checks the node, drains it, requests the reboot, waits for a new boot ID, and ends the drain. The drain stores the
// previous boot ID in Drain.Reboot, so that another run can resume. A method that is called a condition returns what it
// still waits for, or "" once it holds: see cli.Condition.
type reboot struct {
	operator

	deadline time.Duration // of the drain
	timeout  time.Duration // after that
	force    bool

	node       machine
	bootID     string // of the boot that ends
	ownsDrain  bool   // this run has started the drain, and so may cancel it
	wasDrained bool   // somebody else had drained the node, so the drain does not record the reboot
	task       *task
}

// NewRebootCommand returns clusterd node reboot.
func NewRebootCommand(env *cli.Env) *cobra.Command {
	var r reboot

	cmd := &cobra.Command{
		Use:   "reboot <node>…",
		Short: "Drain a node, reboot it, and wait until it takes pods again",
		Long: `Drain a node, reboot it, and wait until it takes pods again.

Volumes stay on the node, and their pods are down during the reboot. Routes on other
nodes hold each request for them for 30 seconds, or their timeout, and then answer 503.

A node that was cordoned or drained before stays so. A machine that is also a server
reboots only while all other servers are healthy. The command fails if the drain is
blocked, as when a pod fits no other node, unless you use --force or the cluster has no
other node.

Several nodes reboot one at a time, those with the primary of an app last. The first
failure stops the command, which then names the remaining nodes.

An interrupt before the reboot cancels the drain. After it, run the command for that
node again to resume: it does not reboot twice, unless the node was drained before.`,
		Example: `  clusterd node reboot w2
  clusterd node reboot w1 w2 w3 --deadline 1m`,
		Args: cobra.MinimumNArgs(1),
		RunE: env.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			var names []string

			for _, arg := range args {
				_, name, err := env.FindObject(ctx, []string{arg}, api.Nodes)
				if err != nil {
					return err
				}

				if !slices.Contains(names, name) {
					names = append(names, name)
				}
			}

			r.operator = operator{Env: env, client: cl}

			return rebootNodes(ctx, r, names)
		}),
	}

	cmd.Flags().DurationVar(&r.deadline, "deadline", 10*time.Minute, "how long to wait for pods that cannot stop yet")
	cmd.Flags().DurationVar(&r.timeout, "timeout", 20*time.Minute, "how long the rest may take, beside --deadline")
	cmd.Flags().BoolVar(&r.force, "force", false, "stop the remaining pods at the deadline, and risk quorums")

	return cmd
}

// rebootNodes reboots nodes one at a time. settings is copied for each node.
func rebootNodes(ctx context.Context, settings reboot, names []string) error {
	for len(names) > 0 {
		next, err := settings.chooseNext(ctx, names) // anew, because each reboot may move a primary
		if err != nil {
			return err
		}

		names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == next })

		r := settings
		r.node = nodeNamed(next)

		switch err := r.run(ctx); {
		case err != nil && len(names) > 0:
			return fmt.Errorf("%w\nAfter that, continue with: clusterd node reboot %s", err, strings.Join(names, " "))
		case err != nil:
			return err
		}
	}

	return nil
}

// chooseNext returns the node whose reboot was interrupted, or else the first one with the fewest primaries.
func (o operator) chooseNext(ctx context.Context, names []string) (string, error) {
	if len(names) == 1 {
		return names[0], nil
	}

	primaries := map[string]int{}

	for _, name := range names {
		node, err := client.Of(o.client, api.Nodes).Get(ctx, "", name)
		if err != nil {
			return "", err
		}

		if api.Deref(node.Spec.Drain).Reboot != "" {
			primaries[name] = -1 // an interrupted reboot goes before all others
			continue
		}

		pods, _, err := client.Of(o.client, api.Pods).List(ctx, "", client.By("node", name))
		if err != nil {
			return "", err
		}

		for _, pod := range pods {
			if pod.Status.Primary != nil && !pod.Status.Phase.HasEnded() {
				primaries[name]++
			}
		}
	}

	return slices.MinFunc(names, func(a, b string) int { return primaries[a] - primaries[b] }), nil
}

func (r *reboot) run(ctx context.Context) error {
	if err := errors.Join(checkPositive("--deadline", r.deadline), checkPositive("--timeout", r.timeout)); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, r.deadline+r.timeout)
	defer cancel()

	node, err := r.getNode(ctx)
	if err != nil {
		return err
	}

	apps, err := r.listAppsOn(ctx, r.node.name)
	if err != nil {
		return err
	}

	r.wasDrained = isDrainedByOthers(node)

	r.bootID = api.Deref(node.Spec.Drain).Reboot
	if r.bootID != "" {
		fmt.Fprintf(r.Err, "resuming the reboot of %s\n", r.node)
	} else if err := r.prepare(ctx, node); err != nil {
		return fmt.Errorf("%s cannot reboot, and nothing has changed: %w", r.node, err)
	}

	r.task = r.newTask(r.node, api.MaintenanceRequest{Action: api.MaintenanceReboot, BootID: r.bootID})

	if err := r.drainAndReboot(ctx); err != nil {
		r.cleanUp(ctx)
		return fmt.Errorf("reboot %s: %w", r.node, err)
	}

	fmt.Fprintf(r.Out, "%s has rebooted, and is ready\n", r.node)

	if node.Spec.Cordoned || r.wasDrained {
		fmt.Fprintf(r.Out, "%s takes no pods, as before the reboot\n", r.node)
		return nil
	}

	return r.awaitApps(ctx, apps)
}

func isDrainedByOthers(node *api.Node) bool {
	return node.Spec.Drain != nil && node.Spec.Drain.Reboot == ""
}

func (r *reboot) getNode(ctx context.Context) (*api.Node, error) {
	return client.Of(r.client, api.Nodes).Get(ctx, "", r.node.name)
}

// prepare checks that the node can reboot, before any pod moves for it.
func (r *reboot) prepare(ctx context.Context, node *api.Node) error {
	r.bootID = node.Status.BootID

	if node.Status.Health.Gone() || r.bootID == "" {
		return fmt.Errorf("it is %s: reboot it on the machine", node.Status.Health.Verdict)
	}

	if !r.force {
		if err := r.checkQuorums(ctx, r.node.name); err != nil {
			return err
		}
	}

	waitingFor, err := r.checkOtherServers(ctx, node)
	if err != nil {
		return err
	}

	if waitingFor != "" {
		return fmt.Errorf("the machine is also a server, so it has to wait for %s", waitingFor)
	}

	// A request that changes nothing shows whether the machine's root helper works (decision 99).
	return r.Await(ctx, r.newTask(r.node, api.MaintenanceRequest{Action: api.MaintenanceCheck}).advance)
}

func (r *reboot) drainAndReboot(ctx context.Context) error {
	fmt.Fprintf(r.Err, "draining %s\n", r.node)

	if err := r.updateNode(ctx, r.startDrain); err != nil {
		return err
	}

	if err := r.Await(ctx, r.checkDrained); err != nil {
		return err
	}

	fmt.Fprintf(r.Err, "rebooting %s\n", r.node)

	if err := r.Await(ctx, r.checkRebooted); err != nil {
		return err
	}

	return r.updateNode(ctx, r.endDrain)
}

// updateNode changes the node. change reports whether it has changed anything.
func (r *reboot) updateNode(ctx context.Context, change func(*api.Node) bool) error {
	return r.retry(ctx, func(ctx context.Context) error {
		return cli.RetryConflicts(func() error {
			node, err := r.getNode(ctx)
			if err == nil && change(node) {
				_, err = client.Of(r.client, api.Nodes).Replace(ctx, node, node.Meta.Generation)
			}

			return err
		})
	})
}

// startDrain declares a drain, unless the node has one. The drain records the boot, for a run that resumes it.
func (r *reboot) startDrain(node *api.Node) bool {
	isNew := node.Spec.Drain == nil
	if isNew {
		r.ownsDrain = true
		node.Spec.Drain = &api.Drain{
			Deadline: api.Duration(r.deadline.String()),
			Volumes:  api.DrainKeepsVolumes,
			Reboot:   r.bootID,
		}
	}

	if r.force {
		node.Spec.Drain.Force = new(true)
	}

	return isNew || r.force
}

// endDrain removes the drain of this reboot, and no other.
func (r *reboot) endDrain(node *api.Node) bool {
	if api.Deref(node.Spec.Drain).Reboot != r.bootID {
		return false
	}

	node.Spec.Drain = nil

	return true
}

// checkDrained is the condition that the node may go down.
func (r *reboot) checkDrained(ctx context.Context) (string, error) {
	node, err := r.getNode(ctx)

	switch {
	case err != nil:
		return "", err
	// It has rebooted already, so this run only resumes.
	case node.Status.BootID != r.bootID:
		return "", nil
	case node.Spec.Drain == nil:
		return "", fmt.Errorf("the drain was cancelled by %s", node.Meta.WrittenBy)
	case node.Status.Drain == nil:
		return cli.LeadingServer + " to start the drain", nil
	case api.IsDrainBlocked(node):
		return "", fmt.Errorf("%s. To stop the pods anyway, and risk an outage or a quorum: "+
			"clusterd node reboot %s --force", node.Status.Drain.BlockedBy, r.node.name)
	}

	pods, _, err := client.Of(r.client, api.Pods).List(ctx, "", client.By("node", r.node.name))
	if err != nil {
		return "", err
	}

	volumes, _, err := client.Of(r.client, api.Volumes).List(ctx, "", client.By("node", r.node.name))
	if err != nil {
		return "", err
	}

	if drain := node.Status.Drain; !isEmptyEnough(node, pods, volumes) {
		lines := append([]string{r.node.String() + ", " + drain.Summary()}, drain.WaitingFor...)
		return strings.Join(lines, "\n  "), nil
	}

	// Again, because a server may have failed during the drain.
	return r.checkOtherServers(ctx, node)
}

// isEmptyEnough reports whether a drain has moved everything it can. pods and volumes are those on the node.
// The shutdown stops the remaining pods as they declare.
func isEmptyEnough(node *api.Node, pods []*api.Pod, volumes []*api.Volume) bool {
	if node.Status.Drain.Phase == api.DrainDone {
		return true
	}

	// Only a drain that keeps volumes on the node may be cut short. Even then, Status.Drain.Volumes may count
	// unfinished moves, which the reboot would interrupt.
	if node.Effective.Drain.Volumes != api.DrainKeepsVolumes || node.Status.Drain.Volumes > 0 {
		return false
	}

	hasPinned := false

	for _, pod := range pods {
		// Only pods of per_node apps have a Target. A drain stops them last, so waiting for them is futile while a
		// pinned pod remains.
		isPerNode := pod.Spec.Target != ""

		switch {
		case pod.Status.Phase.HasEnded() || isPerNode:
		case isPinned(pod, volumes):
			hasPinned = true
		default:
			return false
		}
	}

	// Without a pinned pod, the drain will end by itself, so wait for that.
	return hasPinned
}

// isPinned reports whether a pod waits for a replacement that cannot start, because its data is on the node.
// Stateful pods and jobs need no replacement: they wait for the other pods of their app, or for their own end.
func isPinned(pod *api.Pod, volumes []*api.Volume) bool {
	// A pod that is being deleted is stopping already, so it is worth waiting for.
	if pod.Spec.App == "" || pod.Spec.Ordinal != nil || pod.Meta.IsDeleting() {
		return false
	}

	// A host directory ties a pod to its node, unless the app spreads its pods. Those are interchangeable, and can be
	// replaced elsewhere: see api.AppSpec.StaysWithHost.
	if at := api.Deref(pod.Spec.Placement); pod.Spec.WritesHost() != "" && at.Spread == "" && at.OnePer == "" {
		return true
	}

	// A count of 0 replicas leaves out the volumes of ordinals, which only stateful pods have.
	names := pod.Spec.VolumeNames(0)

	return slices.ContainsFunc(volumes, func(v *api.Volume) bool {
		return v.Meta.Namespace == pod.Meta.Namespace && slices.Contains(names, v.Meta.Name)
	})
}

// checkOtherServers is the condition that the other servers are healthy, if the machine of a node is a server.
// Of two such machines that are drained for a reboot at the same time, at least one sees the other, and fails.
func (r *reboot) checkOtherServers(ctx context.Context, node *api.Node) (string, error) {
	servers, _, err := client.Of(r.client, api.Servers).List(ctx, "", nil)
	if err != nil {
		return "", err
	}

	others := slices.DeleteFunc(slices.Clone(servers), func(s *api.Server) bool { return isSameMachine(node, s) })
	if len(others) == len(servers) {
		return "", nil
	}

	other, err := r.findRebootingServer(ctx, others)
	if err != nil {
		return "", err
	}

	if other != nil {
		return "", fmt.Errorf("%s is a server too, and reboots: wait for it, or run clusterd node reboot %s",
			other.Ref(), other.Meta.Name)
	}

	for _, server := range others {
		if waitingFor, err := r.checkServer(ctx, server); waitingFor != "" || err != nil {
			return waitingFor, err
		}
	}

	return r.describeOwnInstallation(ctx, node, servers), nil
}

// describeOwnInstallation returns what to wait for if the server on the node's machine is busy with a maintenance
// request, such as an upgrade. A reboot would cut off the upgrade's check and rollback. It returns "" if that server is
// idle or does not answer.
func (r *reboot) describeOwnInstallation(ctx context.Context, node *api.Node, servers []*api.Server) string {
	for _, server := range servers {
		if !isSameMachine(node, server) {
			continue
		}

		m := serverNamed(server.Meta.Name)
		if status := r.peekStatus(ctx, m); status.IsBusy() {
			return describeBusy(m, status)
		}
	}

	return ""
}

// findRebootingServer returns a node that is the machine of one of the servers, and is drained for a reboot or has
// accepted one. It returns nil if there is none.
func (o operator) findRebootingServer(ctx context.Context, servers []*api.Server) (*api.Node, error) {
	nodes, _, err := client.Of(o.client, api.Nodes).List(ctx, "", nil)
	if err != nil {
		return nil, err
	}

	for _, node := range nodes {
		isServer := slices.ContainsFunc(servers, func(s *api.Server) bool { return isSameMachine(node, s) })
		if isServer && o.isRebooting(ctx, node) {
			return node, nil
		}
	}

	return nil, nil
}

// isRebooting reports whether clusterd node reboot works on a node. A drain that was there before the command does
// not record the reboot, so only the machine knows of it.
func (o operator) isRebooting(ctx context.Context, node *api.Node) bool {
	if !isDrainedByOthers(node) {
		return node.Spec.Drain != nil
	}

	status := o.peekStatus(ctx, nodeNamed(node.Meta.Name))

	return status.Request.Action == api.MaintenanceReboot && status.Phase != api.MaintenanceRefused
}

// isSameMachine reports whether a node and a server have a name or an address in common.
func isSameMachine(node *api.Node, server *api.Server) bool {
	host, _, _ := net.SplitHostPort(server.Spec.Address) // the API has checked it
	addresses := append([]string{node.Status.Address, node.Status.PublicAddress}, node.Status.OtherAddresses...)

	return node.Meta.Name == server.Meta.Name || slices.Contains(addresses, host)
}

// checkRebooted is the condition that the node is ready in another boot. It requests the reboot.
func (r *reboot) checkRebooted(ctx context.Context) (string, error) {
	node, err := r.getNode(ctx)
	if err != nil {
		return "", err
	}

	if node.Status.BootID != r.bootID {
		return describeUnready(node), nil
	}

	// Cancelling the drain stops the reboot only until the request is sent. After that, the machine may go down anyway.
	if node.Spec.Drain == nil && !r.task.mayHaveSent {
		return "", fmt.Errorf("the drain was cancelled by %s", node.Meta.WrittenBy)
	}

	waitingFor, err := r.task.advance(ctx)
	isDone := err == nil && waitingFor == ""

	// These errors mean that the agent is in the next boot already, although the node's status does not show it yet.
	isReportLate := errors.Is(err, errResultLost) || api.Is(err, api.Precondition)
	if isDone || isReportLate {
		return r.node.String() + " to boot", nil
	}

	return waitingFor, err
}

// cleanUp cancels the drain of a reboot that will not happen, and says in which state the node is left.
func (r *reboot) cleanUp(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cli.CallTimeout)
	defer cancel()

	// If the machine may have the request, the drain stays: pods would return to a node that is about to go down.
	if r.ownsDrain && !r.task.mayHaveSent && r.updateNode(ctx, r.endDrain) == nil {
		fmt.Fprintf(r.Err, "%s was not rebooted, and its drain is cancelled.\n", r.node)
		return
	}

	if r.wasDrained {
		fmt.Fprintf(r.Err, "%s may reboot, and stays drained as before. Another run would reboot it again.\n", r.node)
		return
	}

	fmt.Fprintf(r.Err, "%s may reboot, and stays drained. To resume: clusterd node reboot %[2]s. "+
		"To end the drain: clusterd node undrain %[2]s\n", r.node, r.node.name)
}
