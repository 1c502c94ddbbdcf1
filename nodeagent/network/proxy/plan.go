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

// A frontend is an address and port of a service. Its balance has a number of slots, each with a pod, and a new
// connection picks one slot. This file keeps Proxy.rules up to date, and computes the changes for the kernel.

// takePlans returns the frontends of the services that have changed, and clears their dirty marks. Deleted services
// have none. They come first, because another service may have got their address. The caller holds p.mu.
func (p *Proxy) takePlans() []servicePlan {
	currentRules := p.rules
	if p.allDirty {
		p.allDirty = false
		clear(p.dirty)

		for ref := range p.services {
			p.dirty[ref] = true
		}

		// A service that is missing after a Reset has had no event, and must release its frontends.
		for ref := range p.owned {
			p.dirty[ref] = true
		}

		// Slots keep the pods that the previous agent gave them, so that a restart moves no sticky client.
		if p.inherited != nil {
			currentRules = p.inherited
		}
	}

	planner := planner{node: p.cfg.Node, pods: p.cfg.Pods, ipv6: p.settings.ipv6}

	var plans []servicePlan
	for ref := range p.dirty {
		service := p.services[ref]
		if service == nil {
			plans = append(plans, servicePlan{ref: ref, deleted: true})
			continue
		}

		plans = append(plans, servicePlan{ref: ref, want: planner.planService(service, p.endpoints[ref], currentRules)})
	}

	p.dirty = map[api.Ref]bool{} // clear would keep the size of a Reset
	slices.SortFunc(plans, servicePlan.compare)

	return plans
}

// takePlansOverInherited is takePlans for services from disk, which may be older than the inherited rules, and name a
// former primary. So only the services that have changed since get new rules.
func (p *Proxy) takePlansOverInherited() []servicePlan {
	hasChanged := maps.Clone(p.dirty)
	plans := p.takePlans()
	unsaved := maps.Clone(p.inherited)

	for _, plan := range plans {
		for f := range plan.want {
			delete(unsaved, f)

			if !hasChanged[plan.ref] {
				plan.want[f] = p.inherited[f]
			}
		}
	}

	// No service has this reference, so the next Reset releases these frontends.
	return append(plans, servicePlan{ref: api.Ref{}, want: unsaved})
}

// servicePlan has the frontends that one service should have.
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
	p.mu.Lock()
	defer p.mu.Unlock()

	previous := previousBalances{}
	hasFreed := false

	for _, plan := range plans {
		freed := p.releaseFrontends(plan, previous)
		hasFreed = hasFreed || freed > 0

		p.assignFrontends(plan, previous)
	}

	// A service that waits for a frontend has not changed itself, so nothing else would plan it again.
	if hasFreed && len(p.contested) > 0 {
		maps.Copy(p.dirty, p.contested)
		p.wake.Notify()
	}

	return previous.diff(p.rules)
}

// releaseFrontends removes the frontends that a service no longer needs, and returns their number.
func (p *Proxy) releaseFrontends(plan servicePlan, previous previousBalances) (freed int) {
	for _, f := range p.owned[plan.ref] {
		if _, isWanted := plan.want[f]; isWanted {
			continue
		}

		previous.record(f, p.rules)
		delete(p.rules, f)
		delete(p.owner, f)
		freed++
	}

	return freed
}

// assignFrontends sets the frontends of a service, except those that another service has.
func (p *Proxy) assignFrontends(plan servicePlan, previous previousBalances) {
	delete(p.contested, plan.ref)

	var owned []Frontend
	for f, balance := range plan.want {
		if owner, isTaken := p.owner[f]; isTaken && owner != plan.ref {
			p.log.Warn("two services use the same address; only the first one works",
				"address", f, "owner", owner, "waiting", plan.ref)
			p.contested[plan.ref] = true

			continue
		}

		previous.record(f, p.rules)
		p.rules[f] = balance
		p.owner[f] = plan.ref
		owned = append(owned, f)
	}

	p.owned[plan.ref] = owned
	if owned == nil {
		delete(p.owned, plan.ref)
	}
}

// previousBalances has the balances of frontends before they were changed. It has nil for new frontends.
type previousBalances map[Frontend]*Balance

// record saves the balance of a frontend before its first change.
func (previous previousBalances) record(f Frontend, rules Ruleset) {
	if _, isRecorded := previous[f]; isRecorded {
		return
	}

	previous[f] = nil
	if balance, ok := rules[f]; ok {
		previous[f] = &balance
	}
}

// diff returns the recorded frontends that differ in rules, sorted.
func (previous previousBalances) diff(rules Ruleset) (d delta) {
	for f, old := range previous {
		current, exists := rules[f]
		switch {
		case !exists && old == nil:
			// The kernel has never had it.
		case !exists:
			d = append(d, deltaLine{frontend: f, from: old})
		case old == nil || !old.equal(current):
			d = append(d, deltaLine{frontend: f, from: old, to: &current})
		}
	}

	slices.SortFunc(d, func(a, b deltaLine) int { return a.frontend.compare(b.frontend) })

	return d
}

// delta has the changes of a plan.
type delta []deltaLine

type deltaLine struct {
	frontend Frontend
	from, to *Balance
}

func (d delta) String() string {
	var out strings.Builder
	for _, l := range d {
		switch {
		case l.from == nil:
			fmt.Fprintf(&out, "+ %s %s\n", l.frontend, l.to)
		case l.to == nil:
			fmt.Fprintf(&out, "- %s\n", l.frontend)
		default:
			fmt.Fprintf(&out, "~ %s %s\n", l.frontend, l.to)
		}
	}

	return out.String()
}

// listSweepTargets returns the frontends that may have stale connections: those that have lost a pod, and new ones for
// UDP. A UDP flow from before its frontend would stay untranslated for as long as the client sends. A sweep deletes
// such entries of conntrack.
func (d delta) listSweepTargets() frontendSet {
	targets := frontendSet{}
	for _, line := range d {
		isNewUDP := line.from == nil && line.frontend.Protocol != TCP
		if isNewUDP || line.hasLostPod() {
			targets[line.frontend] = true
		}
	}

	return targets
}

// hasLostPod reports whether a pod has lost its slots, or a draining pod is gone. A draining pod keeps its connections
// but gets no new ones. So both steps need a sweep: the first for unanswered TCP connections, the second for UDP flows.
func (l deltaLine) hasLostPod() bool {
	from := api.Deref(l.from)
	to := api.Deref(l.to)

	hasNoSlot := func(pod netip.AddrPort) bool { return !slices.Contains(to.Slots, pod) }
	isGone := func(pod netip.AddrPort) bool { return !to.hasPod(pod) }

	return slices.ContainsFunc(from.Slots, hasNoSlot) || slices.ContainsFunc(from.Draining, isGone)
}
