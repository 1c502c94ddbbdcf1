package explain

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

const (
	rebootGrace  = 15 * time.Minute // how long a node may be off for clusterd node reboot
	minFreeBytes = 1 << 30          // of the disk of a node, beyond its reserve
	// poolNotice is how long a pool that has got no machine is a problem. Only a machine shows its repair, and it may
	// not be asked for another one.
	poolNotice = 24 * time.Hour
)

// nodeHealth is a node, or nil, with the problem that keeps it from serving. Unlike the diagnosis of a node, it needs
// no other object, so the workloads on the node can ask for it.
type nodeHealth struct {
	node    *api.Node
	problem api.Finding
}

func (c *Cluster) readNode(name string) nodeHealth {
	return remember(c.nodes, name, func() (health nodeHealth) {
		if health.node = find(c, api.Nodes, "", name); health.node != nil && !health.node.Meta.IsDeleting() {
			health.problem = findNodeProblem(health.node, c.Now)
		}

		return health
	})
}

// machines has what only the comparison of all nodes and servers shows.
type machines struct {
	firstDown string // the first node by name that has a problem
	noEdge    string // why none of the nodes should serve routes
	// withDNS has one ready node with DNS servers for each version of nodeagent. Only nodes of one version can be
	// compared, because an earlier one does not report that it has none.
	withDNS     map[string]string
	images      map[string][]*api.Image // by node
	wrongClocks map[string]string       // see findWrongClocks
}

func (c *Cluster) readMachines() *machines {
	if c.machines != nil {
		return c.machines
	}

	nodes := list(c, api.Nodes, "")
	c.machines = &machines{withDNS: map[string]string{}, images: map[string][]*api.Image{}}
	c.machines.wrongClocks = findWrongClocks(list(c, api.Servers, ""), nodes)

	if len(nodes) > 0 {
		c.machines.noEdge = c.Network.Effective.ExplainNoEdge(nodes)
	}

	for _, n := range slices.Backward(nodes) {
		if c.readNode(n.Meta.Name).problem.Reason != "" {
			c.machines.firstDown = n.Meta.Name
		}

		if !n.Status.NoDNSServers && n.Status.Health.Verdict == api.VerdictReady {
			c.machines.withDNS[n.Status.Version] = n.Meta.Name
		}
	}

	for _, image := range list(c, api.Images, "") {
		for _, node := range image.Status.Nodes {
			c.machines.images[node] = append(c.machines.images[node], image)
		}
	}

	return c.machines
}

func (d *diagnosis) diagnoseNode(n *api.Node) {
	st := &n.Status
	all := d.cluster.readMachines()
	d.activity = findNodeActivity(n)
	d.isBusy = n.Spec.Closed() != ""

	if p := d.cluster.readNode(n.Meta.Name).problem; p.Reason != "" {
		if p.RootCause == api.ReasonClockSkew && len(all.wrongClocks) > 0 {
			server := slices.Min(slices.Collect(maps.Keys(all.wrongClocks)))
			p.CoveredBy = api.FindingID{Object: api.Servers.Ref("", server), Reason: api.ReasonClockSkew}
		}

		if isInMassFailure(n) {
			p.CoveredBy = api.FindingID{Object: api.NetworkRef, Reason: api.ReasonNodeNotReady}
		}

		d.addMainProblem(p)
	}

	// The last report of a node that is gone is stale.
	if st.Health.Gone() {
		return
	}

	if st.Health.Reason == api.ReasonLinksBroken {
		d.addProblem(api.Finding{
			Reason:  api.ReasonNodeDegraded,
			Message: "does not reach the pods of some nodes",
			Detail:  st.Health.Message,
		})
	}

	d.addProblemIf(st.UnknownField, api.ReasonUnknownField, "is too old for a setting that is in use")
	d.addProblemIf(st.Unreadable, api.ReasonUnreadableRecord, "has a record that it cannot read")
	d.addProblemIf(st.EdgeFailure, api.ReasonEdgeDown, "serves no routes")

	if st.EdgeOverloaded && st.EdgeFailure == "" {
		d.addProblem(newCause(d.object, api.ReasonEdgeOverloaded,
			"refuses visitors: its edge has too many open connections or requests",
			"Give the node more memory, or spread the visitors over more nodes. "+
				"If an app is slow to answer, scale it or set a timeout in its route."))
	}

	if free := st.Volumes.Free; free != "" && free.Bytes() < minFreeBytes {
		d.addProblem(api.Finding{
			Reason:  api.ReasonDiskNearlyFull,
			Message: fmt.Sprintf("has a nearly full disk: %s are free beyond its reserve", human.Size(free.Bytes())),
			Detail:  describeLargestImages(all.images[n.Meta.Name]),
		})
	}

	// An air-gapped cluster has no DNS servers at all.
	if other := all.withDNS[st.Version]; st.NoDNSServers && other != "" && st.Health.Verdict == api.VerdictReady {
		d.addProblem(newCause(d.object, api.ReasonNoDNSServers,
			"has no DNS servers, so its pods resolve no names outside the cluster",
			"Its /etc/resolv.conf has no nameserver, unlike that of node "+other+": add one there, "+
				`or set dns = { "." = ["ADDRESS"] } in clusterd_network.`))
	}
}

// findNodeProblem returns why a node cannot serve, or the zero value. One that has left or was drained is off on
// purpose.
func findNodeProblem(n *api.Node, now time.Time) api.Finding {
	health := n.Status.Health
	drain := n.Spec.Drain
	isDrained := drain != nil && api.Deref(n.Status.Drain).Phase == api.DrainDone
	isRebootLate := isDrained && drain.Reboot != "" && clock.Since(health.Since, now) > rebootGrace

	p := api.Finding{Object: n.Ref(), Reason: api.ReasonNodeDown, RootCause: health.Reason, Since: health.Since}
	p.Detail = health.Message

	switch {
	case n.Status.Kept != "" && !health.IsLive():
		p.Message = "is down, and its pool does not remove it"
		p.Detail = n.Status.Kept + ": bring the machine back, or if it is gone for good, run clusterd delete node " +
			n.Meta.Name
	case api.IsDeparting(n) && (!health.IsLive() || clock.Since(health.Since, now) < rebootGrace):
		return api.Finding{}
	case isRebootLate && health.Gone():
		p.Message = "has not come back from its reboot"
	case isDrained:
		return api.Finding{}
	case health.Verdict == api.VerdictDead || health.Verdict == api.VerdictAgentDown:
		p.Message = "is down"
		p.Fix = "Start the machine, or its nodeagent. Pods without local data are replaced meanwhile."
	case health.Verdict == api.VerdictNotReady || health.Verdict == api.VerdictPartitioned:
		p.Reason = api.ReasonNodeNotReady
		p.Message = "is not ready"
	default:
		return api.Finding{}
	}

	return p
}

// isRebooting reports whether a node is off for clusterd node reboot, or is being removed by its pool.
func isRebooting(n *api.Node) bool { return api.Deref(n.Spec.Drain).Reboot != "" || api.IsDeparting(n) }

// findNodeActivity returns why a node gets no new pods, although that is no problem.
func findNodeActivity(n *api.Node) api.ObjectState {
	verdict := cmp.Or(n.Status.Health.Verdict, api.VerdictJoining)
	drain := cmp.Or(api.Deref(n.Status.Drain).Phase, api.DrainRunning)

	switch {
	case n.Spec.Drain != nil && (drain == api.DrainRunning || drain == api.DrainDeadline):
		return api.ObjectState{State: api.StateProgressing, Reason: api.ReasonDraining}
	case n.Spec.Drain != nil && drain == api.DrainBlocked:
		return api.ObjectState{State: api.StateWaiting, Reason: api.ReasonDrainBlocked}
	case n.Spec.Drain != nil:
		return api.ObjectState{State: api.StateWaiting, Reason: api.DrainDone}
	case verdict == api.VerdictJoining:
		return api.ObjectState{State: api.StateProgressing, Reason: api.Reason(verdict)}
	case verdict != api.VerdictReady:
		return api.ObjectState{State: api.StateWaiting, Reason: api.Reason(verdict)}
	case n.Spec.Cordoned:
		return api.ObjectState{State: api.StateWaiting, Reason: "cordoned"}
	}

	return api.ObjectState{}
}

// describeLargestImages names the namespace whose loaded images take the most space, or returns "" without any.
func describeLargestImages(images []*api.Image) (text string) {
	byOwner := map[string][]*api.Image{}

	for _, image := range images {
		if owner := api.FindImageOwner(image); owner != "" {
			byOwner[owner] = append(byOwner[owner], image)
		}
	}

	most := int64(0)

	for _, owner := range slices.Sorted(maps.Keys(byOwner)) {
		if size := api.SumImageStorage(byOwner[owner]...); size > most {
			most = size
			text = fmt.Sprintf("loaded images of namespace %s take %s: see clusterd image list -n %[1]s, "+
				"and limit them with its quota.storage", owner, human.SizeUp(size))
		}
	}

	return text
}

func (d *diagnosis) diagnosePool(pool *api.NodePool) {
	p := newCause(d.object, api.ReasonPoolTooSmall,
		"has asked for a machine, but none has joined, so waiting pods try other pools first",
		"Check that its autoscaling group has capacity and follows the pool, "+
			"and see journalctl -u nodeagent on a new machine.")

	switch st := pool.Status; {
	case st.IsPassedOver():
		p.Since = cmp.Or(st.ShortSince, st.PassedOverAt)
	case clock.Since(st.FailedAt, d.cluster.Now) < poolNotice:
		p.Since = st.FailedAt
		p.Message = "got no machine when pods last needed one, and none has joined since"
	default:
		return
	}

	d.addProblem(p)
}
