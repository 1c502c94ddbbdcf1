package address

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// agentGrace is how long a running machine keeps its addresses without an agent. The kernel
// serves them meanwhile, and a move would end all their connections.
const agentGrace = 30 * time.Second

// request is an object that has external addresses, or had them.
type request struct {
	owner   api.Ref
	spec    api.ExternalSpec
	status  api.ExternalStatus
	network *api.NetworkSpec // set for the addresses of routes, which need an edge node

	// podNodes has the nodes with pods of a service that sets keep_client_address, and is nil for other objects. The
	// value is false if the node has only draining pods.
	podNodes map[string]bool

	// isPassive means that this cluster is a restored copy that is not activated. The original may hold the addresses.
	isPassive bool
}

// change is a new status of an object.
type change struct {
	owner    api.Ref
	from, to api.ExternalStatus
}

// isMove reports whether one node hands the addresses over to another.
func (c change) isMove() bool {
	return c.from.Node != "" && c.to.Node != "" && c.from.Node != c.to.Node
}

type plan struct {
	changes      []change
	requeueAfter time.Duration
}

func (p plan) String() string {
	var out strings.Builder
	for _, c := range p.changes {
		fmt.Fprintf(&out, "~ %s [%s] %q -> %q %s\n",
			c.owner, c.to.FormatAddresses(), c.from.Node, c.to.Node, cmp.Or(c.to.Reason, "ok"))
	}

	return out.String()
}

// fitness is how well a node can hold an address. Higher is better.
type fitness int

const (
	unfit       fitness = iota // not in the network of the address
	gone                       // keeps an address only until another node can take it
	edgeFailing                // cannot serve the routes whose address this is
	impaired                   // runs, but is not ready
	draining
	setApart // ready, but not trusted with the traffic of every team
	ready
	preferred // ready, and has a pod that must see the addresses of clients
)

type planner struct {
	plan
	nodes    []*api.Node
	networks map[string][]netip.Prefix // by node
	held     map[string]int            // number of requests by node
	now      time.Time
}

// computePlan assigns the addresses of each request to one node, their holder, which announces them in its network.
func computePlan(requests []request, nodes []*api.Node, now time.Time) plan {
	p := planner{
		nodes:    nodes,
		networks: map[string][]netip.Prefix{},
		held:     map[string]int{},
		now:      now,
	}
	for _, n := range nodes {
		p.networks[n.Meta.Name] = api.ParseNetworks(n.Status.Networks)
		if left := graceLeft(n, now); left > 0 {
			p.requeueAfter = min(cmp.Or(p.requeueAfter, left), left)
		}
	}

	for _, r := range requests {
		p.held[r.status.Node]++
	}

	for _, r := range requests {
		if next := p.computeStatus(r); next != r.status {
			p.held[r.status.Node]--
			p.held[next.Node]++
			p.changes = append(p.changes, change{owner: r.owner, from: r.status, to: next})
		}
	}

	return p.plan
}

func (p *planner) computeStatus(r request) api.ExternalStatus {
	s := api.ExternalStatus{IP: r.spec.ExternalIP, IPv6: r.spec.ExternalIPv6}
	if !r.spec.IsExternal() {
		return s
	}

	holder, fit := p.chooseHolder(r)
	if holder != nil {
		s.Node = holder.Meta.Name
		s.Passive = r.isPassive
	}

	isMissing := func(a netip.Addr) bool { return !slices.Contains(holder.Status.ExternalAddresses, a.String()) }
	switch {
	case fit <= gone: // includes a nil holder, so the cases below have one
		nodes := "node"
		if r.network != nil {
			nodes = "edge node"
		}

		s.Reason = api.ReasonNoHolder
		s.Message = fmt.Sprintf("no running %s is in the network of %s: "+
			"start one there, or use addresses in a network that clusterd describe node shows",
			nodes, s.FormatAddresses())
	case fit == edgeFailing:
		s.Reason = api.ReasonNoHolder
		s.Message = fmt.Sprintf("no edge in the network of %s works; node %s: %s",
			s.FormatAddresses(), s.Node, holder.Status.EdgeFailure)
	case r.isPassive && slices.ContainsFunc(s.Addresses(), isMissing):
		s.Reason = api.ReasonNotAnnounced
		s.Message = api.DescribePassive("takes " + s.FormatAddresses() + " only if no other machine answers for it")
	case slices.ContainsFunc(s.Addresses(), isMissing):
		s.Reason = api.ReasonNotAnnounced
		s.Message = fmt.Sprintf("node %s has not announced %s yet", s.Node, s.FormatAddresses())
	}

	return s
}

// chooseHolder returns the fittest node, or nil. Among equals, the current holder comes first,
// and then the node with the fewest addresses.
func (p *planner) chooseHolder(r request) (best *api.Node, bestFit fitness) {
	addresses := r.spec.ExternalAddresses()
	bestLoad := 0
	for _, n := range p.nodes {
		lacksEdge := r.network != nil && !r.network.IsEdge(n)
		if lacksEdge || !isOnLink(p.networks[n.Meta.Name], addresses) {
			continue
		}

		fit := p.assessNode(n, r)
		load := p.held[n.Meta.Name]
		if n.Meta.Name == r.status.Node {
			load = -1 // the current holder wins every tie
		} else if fit == gone {
			continue
		}

		isLessLoaded := fit == bestFit && load < bestLoad
		if fit > bestFit || isLessLoaded {
			best = n
			bestFit = fit
			bestLoad = load
		}
	}

	return best, bestFit
}

func isOnLink(networks []netip.Prefix, addresses []netip.Addr) bool {
	for _, a := range addresses {
		if !slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(a) }) {
			return false
		}
	}

	return true
}

func (p *planner) assessNode(n *api.Node, r request) fitness {
	isHolder := n.Meta.Name == r.status.Node
	health := n.Status.Health

	// Without nodeagent, an edge gets no changes and is not restarted (decision 52), so routes get no grace.
	isEdgeUnmanaged := r.network != nil && health.Reason == api.ReasonNodeagentStopped
	isInGrace := isHolder && !isEdgeUnmanaged && graceLeft(n, p.now) > 0
	isReady := health.Verdict == api.VerdictReady || isInGrace
	hasReadyPod, hasPod := r.podNodes[n.Meta.Name]

	switch {
	case !isReady && health.Gone():
		return gone
	case r.network != nil && n.Status.EdgeFailure != "":
		return edgeFailing
	case !isReady:
		return impaired
	case n.Spec.Drain != nil:
		return draining
	case hasReadyPod, hasPod && isHolder: // connections to a draining pod may finish
		return preferred
	case r.network == nil && api.IsSetApart(n): // for routes, edge.nodes has chosen it
		return setApart
	}

	return ready
}

// graceLeft returns how long a running machine without an agent still keeps its addresses.
func graceLeft(n *api.Node, now time.Time) time.Duration {
	switch h := n.Status.Health; h.Reason {
	case api.ReasonAgentSilent, api.ReasonAgentsSilent, api.ReasonNodeagentStopped:
		return agentGrace - clock.Since(h.Since, now)
	}

	return 0
}
