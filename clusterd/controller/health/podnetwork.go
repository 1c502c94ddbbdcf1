package health

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Agents report the nodes whose pods their own pods cannot reach. Requests between such nodes are lost,
// so nodes are taken out of service until all remaining ones reach each other.

// CheckPodNetwork changes the health of nodes whose pods cannot be reached from other nodes. If
// more than half of the nodes with pods were affected, the network is probably at fault, and moving the
// pods would not help: the nodes then stay in service (decision 35). healths has the order of nodes.
func CheckPodNetwork(nodes []*api.Node, healths []api.NodeHealth, hasPods func(node string) bool) {
	links := findBrokenLinks(nodes, healths)
	if len(links) == 0 {
		return
	}

	isolated := chooseIsolated(nodes, links)

	withPods := 0
	affected := 0
	for i, n := range nodes {
		if IsRunning(healths[i].Verdict) && hasPods(n.Meta.Name) {
			withPods++

			if slices.Contains(isolated, i) {
				affected++
			}
		}
	}

	isMassFailure := affected >= 2 && 2*affected > withPods // a single node is no mass failure, even with all pods
	for _, i := range isolated {
		var peers []string
		for peer := range links[i] {
			peers = append(peers, nodes[peer].Meta.Name)
		}

		slices.Sort(peers)

		h := &healths[i]
		keepsPods := isMassFailure && hasPods(nodes[i].Meta.Name)

		// A node that is not ready here has reported a firewall, and keeps the message that names it. It only needs
		// ReasonPodsUnreachable, which moves its pods and takes them out of their services.
		if h.Verdict == api.VerdictNotReady {
			if !keepsPods {
				h.Reason = api.ReasonPodsUnreachable
			}

			continue
		}

		h.Message = describeUnreachable(nodes[i], peers)
		if keepsPods {
			h.Reason = api.ReasonPodNetworkDown
			h.Message = "its pods are not moved, because most nodes do not reach each other's pods: " + h.Message
		} else {
			h.Verdict = api.VerdictNotReady
			h.Reason = api.ReasonPodsUnreachable
		}
	}
}

// describeUnreachable returns the message of a node whose pods cannot be reached from peers.
func describeUnreachable(n *api.Node, peers []string) string {
	const limit = 3

	list := strings.Join(peers[:min(len(peers), limit)], ", ")
	if others := len(peers) - limit; others > 0 {
		list += fmt.Sprintf(" and %d more", others)
	}

	return fmt.Sprintf("packets between its pods (%s) and the pods of %s are lost. "+
		"Firewalls must allow forwarding on the machines, and UDP ports %d and %d between them",
		n.Effective.Subnet, list, api.WireGuardPort, api.VXLANPort)
}

// findFirewallProblem returns what a node reports about a firewall on its machine.
func findFirewallProblem(n *api.Node) (_ api.NodeProblem, ok bool) {
	for _, problem := range n.Status.Problems {
		if problem.Reason == api.ReasonFirewallBlocking {
			return problem, true
		}
	}

	return api.NodeProblem{}, false
}

// findBrokenLinks returns the pairs of nodes of which one reports the other as unreachable. Each pair is in the map
// twice, by the indexes of the nodes. Ready nodes count, and so do those that are not ready and report a firewall,
// because their pods still get requests.
func findBrokenLinks(nodes []*api.Node, healths []api.NodeHealth) map[int]map[int]bool {
	index := map[string]int{}
	for i, n := range nodes {
		_, hasFirewall := findFirewallProblem(n)
		isBlocked := hasFirewall && healths[i].Verdict == api.VerdictNotReady

		if healths[i].Verdict == api.VerdictReady || isBlocked {
			index[n.Meta.Name] = i
		}
	}

	links := map[int]map[int]bool{}
	add := func(a, b int) {
		if links[a] == nil {
			links[a] = map[int]bool{}
		}

		links[a][b] = true
	}

	for _, i := range index {
		for _, name := range nodes[i].Status.Unreachable {
			if peer, ok := index[name]; ok {
				add(i, peer)
				add(peer, i)
			}
		}
	}

	return links
}

// chooseIsolated returns the nodes to take out of service so that no broken link is left. It repeatedly
// takes the node with most broken links.
func chooseIsolated(nodes []*api.Node, links map[int]map[int]bool) (isolated []int) {
	broken := map[int]int{} // number of broken links to nodes that stay in service
	for i, peers := range links {
		broken[i] = len(peers)
	}

	for {
		candidates := slices.DeleteFunc(slices.Collect(maps.Keys(broken)), func(i int) bool { return broken[i] == 0 })
		if len(candidates) == 0 {
			slices.Sort(isolated)
			return isolated
		}

		worst := slices.MaxFunc(candidates, func(a, b int) int { return compareLinks(nodes, broken, a, b) })
		isolated = append(isolated, worst)
		delete(broken, worst)

		for peer := range links[worst] {
			if _, stays := broken[peer]; stays {
				broken[peer]--
			}
		}
	}
}

// compareLinks orders nodes so that the greatest is the one to take out of service: that with most broken links. A tie
// goes to a node that reports a firewall, which is the likely cause. Next it goes to one that is already out of
// service, so that pods do not move back and forth, and finally to the younger one.
func compareLinks(nodes []*api.Node, broken map[int]int, a, b int) int {
	isOut := func(i int) int {
		if nodes[i].Status.Health.Reason == api.ReasonPodsUnreachable {
			return 1
		}

		return 0
	}

	isBlocked := func(i int) int {
		if _, ok := findFirewallProblem(nodes[i]); ok {
			return 1
		}

		return 0
	}

	return cmp.Or(
		cmp.Compare(broken[a], broken[b]),
		cmp.Compare(isBlocked(a), isBlocked(b)),
		cmp.Compare(isOut(a), isOut(b)),
		nodes[a].Meta.CreatedAt.Compare(nodes[b].Meta.CreatedAt),
		strings.Compare(nodes[a].Meta.Name, nodes[b].Meta.Name),
	)
}
