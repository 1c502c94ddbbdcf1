//go:build linux

package proxy

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// planServices returns the frontends of the services that have changed, and none for
// deleted services. Those come first, because another service may have got their address.
func (p *Proxy) planServices() []servicePlan {
	have := p.rules
	if p.allDirty {
		p.allDirty = false
		clear(p.dirty)

		for ref := range p.services {
			p.dirty[ref] = true
		}

		for ref := range p.owned {
			p.dirty[ref] = true
		}

		if p.inherited != nil {
			have = p.inherited
		}
	}

	planner := planner{p.cfg.Node, p.cfg.Pods, p.settings.ipv6}
	var plans []servicePlan
	for ref := range p.dirty {
		svc := p.services[ref]
		if svc == nil {
			plans = append(plans, servicePlan{ref: ref, deleted: true})
			continue
		}

		eps := slices.Collect(maps.Values(p.endpoints[ref]))
		plans = append(plans, servicePlan{ref: ref, want: planner.planService(svc, eps, have)})
	}

	clear(p.dirty)
	slices.SortFunc(plans, servicePlan.compare)

	return plans
}

type servicePlan struct {
	ref     api.Ref
	deleted bool
	want    Ruleset
}

func (a servicePlan) compare(b servicePlan) int {
	if a.deleted != b.deleted {
		if a.deleted {
			return -1
		}

		return 1
	}

	return cmp.Or(strings.Compare(a.ref.Namespace, b.ref.Namespace), strings.Compare(a.ref.Name, b.ref.Name))
}

// applyPlans updates the rules and returns what has changed. If two services need the
// same frontend, it stays with the one that had it first.
func (p *Proxy) applyPlans(plans []servicePlan) delta {
	changed := map[Frontend]*Balance{} // previous values

	set := func(f Frontend, to *Balance) {
		if _, seen := changed[f]; !seen {
			changed[f] = nil
			if old, ok := p.rules[f]; ok {
				changed[f] = &old
			}
		}

		if to == nil {
			delete(p.rules, f)
			return
		}

		p.rules[f] = *to
	}
	freed := false
	for _, plan := range plans {
		var owned []Frontend
		for _, f := range p.owned[plan.ref] {
			if _, ok := plan.want[f]; !ok {
				delete(p.owner, f)
				set(f, nil)
				freed = true
			}
		}

		delete(p.contested, plan.ref)

		for f, b := range plan.want {
			if owner, taken := p.owner[f]; taken && owner != plan.ref {
				p.log.Warn("two services use the same address; only the first one works",
					"address", f, "owner", owner, "waiting", plan.ref)
				p.contested[plan.ref] = true
				continue
			}

			p.owner[f] = plan.ref
			owned = append(owned, f)
			set(f, &b)
		}

		p.owned[plan.ref] = owned
		if owned == nil {
			delete(p.owned, plan.ref)
		}
	}

	if freed && len(p.contested) > 0 {
		p.mu.Lock()
		maps.Copy(p.dirty, p.contested)
		p.mu.Unlock()
		p.wake.Notify()
	}

	var d delta
	for f, old := range changed {
		current, ok := p.rules[f]
		switch {
		case !ok && old == nil:
		case !ok:
			d = append(d, deltaLine{f, old, nil})
		case old == nil || !old.equal(current):
			d = append(d, deltaLine{f, old, &current})
		}
	}

	slices.SortFunc(d, func(a, b deltaLine) int { return a.f.compare(b.f) })

	return d
}

// delta has the changes of a plan.
type delta []deltaLine

type deltaLine struct {
	f        Frontend
	from, to *Balance
}

func (d delta) String() string {
	var out strings.Builder
	for _, l := range d {
		switch {
		case l.from == nil:
			fmt.Fprintf(&out, "+ %s %s\n", l.f, l.to)
		case l.to == nil:
			fmt.Fprintf(&out, "- %s\n", l.f)
		default:
			fmt.Fprintf(&out, "~ %s %s\n", l.f, l.to)
		}
	}

	return out.String()
}

// listSweepTargets returns the frontends that may have stale connections: those that have lost
// a pod, and new ones for UDP. A frontend that was removed has no slots.
func (d delta) listSweepTargets() Ruleset {
	out := Ruleset{}
	for _, l := range d {
		to := Balance{}
		if l.to != nil {
			to = *l.to
		}

		lost := false
		if l.from != nil {
			lost = slices.ContainsFunc(l.from.Slots, func(pod netip.AddrPort) bool {
				return !slices.Contains(to.Slots, pod)
			}) ||
				slices.ContainsFunc(l.from.Draining, func(pod netip.AddrPort) bool { return !to.hasPod(pod) })
		}

		if lost || l.from == nil && l.f.Protocol == UDP {
			out[l.f] = to
		}
	}

	return out
}
