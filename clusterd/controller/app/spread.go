package app

import (
	"cmp"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// spread counts pods by node, and by the value of the node label over which they are spread. The nodes with the same
// value are a domain, such as a zone.
type spread map[string]*nodeCount // by node

type nodeCount struct {
	pods     int
	inDomain *int // shared by the nodes of a domain
}

// chooseSpread returns the node label over which the pods of a revision stay spread, or "" for only nodes.
func chooseSpread(nodes map[string]*api.Node, rev revision, pods []*api.Pod) string {
	if label := api.Deref(rev.template.Placement).Spread; label != "" {
		return label
	}

	// By default, pods are spread over zones. With only one zone, the nodes that merely lack the label would count as a
	// second one, and keep half of the pods.
	zones := map[string]bool{}
	for _, pod := range pods {
		if n := nodes[pod.Spec.Node]; n != nil && n.Meta.Labels[api.DomainZone] != "" {
			zones[n.Meta.Labels[api.DomainZone]] = true
		}

		if len(zones) > 1 {
			return api.DomainZone
		}
	}

	return ""
}

// newSpread counts the pods according to the placement of a revision. Without a label, all nodes are one domain.
func newSpread(nodes map[string]*api.Node, rev revision, pods []*api.Pod) spread {
	label := chooseSpread(nodes, rev, pods)

	s := spread{}
	domains := map[string]*int{}
	for _, pod := range pods {
		domain := ""
		if n := nodes[pod.Spec.Node]; n != nil {
			domain = api.PlacementLabels(n)[label]
		}

		if domains[domain] == nil {
			domains[domain] = new(int)
		}

		if s[pod.Spec.Node] == nil {
			s[pod.Spec.Node] = &nodeCount{inDomain: domains[domain]}
		}

		s[pod.Spec.Node].add(1)
	}

	return s
}

func (c *nodeCount) add(pods int) {
	c.pods += pods
	*c.inDomain += pods
}

// isMoreCrowded reports whether the domain of a node has more pods than that of another. In a tie, the pods on the
// nodes themselves decide.
func (c *nodeCount) isMoreCrowded(other *nodeCount) bool {
	return cmp.Or(*c.inDomain-*other.inDomain, c.pods-other.pods) > 0
}

// sortBySurplus moves the n pods to the front that should stop when there are too many: those that are furthest from
// ready, and among equal ones those in the domains and on the nodes with most pods, so that the others stay spread. s
// must have counted the pods, and no longer counts those n afterwards.
func sortBySurplus(pods []*api.Pod, n int, s spread) {
	slices.SortStableFunc(pods, compareWorth)

	for i := range n {
		next := i
		for j := i + 1; j < len(pods) && rankProgress(pods[j]) == rankProgress(pods[i]); j++ {
			if s[pods[j].Spec.Node].isMoreCrowded(s[pods[next].Spec.Node]) {
				next = j
			}
		}

		pod := pods[next]
		s[pod.Spec.Node].add(-1)
		copy(pods[i+1:next+1], pods[i:next]) // the others keep their order
		pods[i] = pod
	}
}
