package placement

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// constraint limits the number of certain pods in the domain of a node. All placement rules about other pods
// are constraints. Building those of a request takes time for each domain, checking a node one comparison.
type constraint struct {
	domainOf     []int32 // by node
	pods         []int32 // by domain; nil if there are none
	low, high    int32
	allowsOthers bool // nodes without the label are allowed

	field  string // of placement
	domain string // label
	app    string // whose pods are counted
	owner  string // app whose anti-affinity this is, if not the pod's own
}

func (c *constraint) allows(i int) bool {
	d := c.domainOf[i]
	if d < 0 {
		return c.allowsOthers
	}

	var n int32
	if c.pods != nil {
		n = c.pods[d]
	}

	return n >= c.low && n <= c.high
}

// allowsAll reports whether all constraints allow node i.
func allowsAll(constraints []constraint, i int) bool {
	for k := range constraints {
		if !constraints[k].allows(i) {
			return false
		}
	}

	return true
}

// updateConstraints returns the constraints of a class for the current pods.
func (s *State) updateConstraints(c *class) []constraint {
	r := c.request
	list := c.constraints[:0]

	add := func(x constraint, key string) {
		x.domainOf = s.domainsOf(x.domain).of
		x.pods = s.countPerDomain(key, x.domain)
		list = append(list, x)
	}
	for _, port := range r.ports {
		add(constraint{field: "host_network", domain: api.DomainNode, app: string(port)}, portKey(port))
	}

	if r.onePer != "" {
		add(constraint{field: "one_per", domain: r.onePer, app: r.app}, r.app)
	}

	if r.maxSkew > 0 {
		high := r.maxSkew - 1 + c.countEmptiest(s.countPerDomain(r.revision, r.spread))
		add(constraint{field: "max_skew", domain: r.spread, app: r.app, high: high}, r.revision)
	}

	for _, term := range r.affinity {
		low := int32(1)
		if term.app == r.app && s.counts[term.app] == nil {
			low = 0 // the first pod of an app may have an affinity for the others
		}

		add(constraint{field: "affinity", domain: term.domain, app: term.app, low: low, high: math.MaxInt32}, term.app)
	}

	for _, term := range r.antiAffinity {
		add(constraint{field: "anti_affinity", domain: term.domain, app: term.app, allowsOthers: true}, term.app)
	}

	if terms := s.repelled[r.app]; len(terms) > 0 {
		for _, key := range slices.Sorted(maps.Keys(terms)) {
			if term := terms[key]; term.app != r.app { // those of the app itself are in r.antiAffinity
				add(
					constraint{
						field:        "anti_affinity",
						domain:       term.domain,
						app:          term.app,
						owner:        term.app,
						allowsOthers: true,
					},
					key,
				)
			}
		}
	}

	c.constraints = list

	return list
}

// countEmptiest returns the number of pods in the domain that has the fewest, of those in which the class has a
// candidate.
func (c *class) countEmptiest(perDomain []int32) int32 {
	if perDomain == nil {
		return 0
	}

	fewest := int32(math.MaxInt32)
	for d, hasCandidate := range c.hasCandidate {
		if hasCandidate {
			fewest = min(fewest, perDomain[d])
		}
	}

	if fewest == math.MaxInt32 {
		return 0
	}

	return fewest
}

// describe returns that n nodes violate the constraint. lacksLabel is true if that is because they lack its label.
func (c *constraint) describe(n int, lacksLabel bool) string {
	has := plural(n, "has", "have")
	if lacksLabel {
		return fmt.Sprintf("%d %s no label %s (%s)",
			n, has, c.domain, cmp.Or(map[string]string{"max_skew": "spread"}[c.field], c.field))
	}

	with := " a pod"
	without := " no pod"
	if c.domain != api.DomainNode {
		has = plural(n, "is", "are") + " in a " + c.domain
		with = " with a pod"
		without = " without a pod"
	}

	owner := describeOwner(c.app)
	switch {
	case c.field == "host_network":
		return fmt.Sprintf("%d %s a pod that has port %s of the node (host_network)", n, has, c.app)
	case c.field == "one_per":
		return fmt.Sprintf("%d %s%s of %s already (one_per)", n, has, with, owner)
	case c.field == "max_skew":
		return fmt.Sprintf("%d %s with more pods of %s than another (max_skew)",
			n, plural(n, "is", "are")+" in a "+c.domain, owner)
	case c.field == "affinity":
		return fmt.Sprintf("%d %s%s of %s (affinity)", n, has, without, owner)
	case c.owner != "":
		return fmt.Sprintf("%d %s%s of %s, which keeps others out (its anti_affinity)", n, has, with, owner)
	}

	return fmt.Sprintf("%d %s%s of %s (anti_affinity)", n, has, with, owner)
}

// describeConstraints returns why the refused nodes are refused, by the first constraint that each violates.
func describeConstraints(q *query, refused []int) string {
	type violation struct {
		constraint int
		lacksLabel bool
	}

	count := map[violation]int{}
	for _, i := range refused {
		k := slices.IndexFunc(q.constraints, func(c constraint) bool { return !c.allows(i) })
		count[violation{k, q.constraints[k].domainOf[i] < 0}]++
	}

	var parts []string
	for k := range q.constraints {
		for _, lacksLabel := range []bool{false, true} {
			if n := count[violation{k, lacksLabel}]; n > 0 {
				parts = append(parts, q.constraints[k].describe(n, lacksLabel))
			}
		}
	}

	return strings.Join(parts, ", ")
}
