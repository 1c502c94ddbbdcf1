//go:build linux

package access

import (
	"net/netip"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
)

// access.to, the list of the peers that a pod may connect to, may have DNS names, but the kernel sees only addresses.
// So the node's resolver reports its answers, and their addresses are allowed for a while.

const (
	// An address is allowed for the TTL of its record, within these limits. Many programs keep
	// an address for longer than its TTL.
	minNameTTL = 10 * time.Minute
	maxNameTTL = 24 * time.Hour

	// expiryStep is the precision of expiry times, so that not every query has to be saved.
	expiryStep = time.Minute

	// maxResolved limits the resolved names of one list on one node.
	maxResolved = 2048
)

// resolvedName is an address that a pod got for a DNS name in its access.to.
type resolvedName struct {
	Owner   api.Ref // the object that declares the list
	Host    string
	Address netip.Addr
}

func (n resolvedName) isNamedBy(p api.Peer) bool {
	isExcluded := p.ExcludesPrivate && netpolicy.IsPrivate(n.Address)
	return p.Type == api.PeerHost && api.MatchesHost(p.Name, n.Host) && !isExcluded
}

// planElements returns the elements of the kernel's sets that allow the address, or none if the name was removed.
func (n resolvedName) planElements(p *planner) (all []element) {
	if _, ok := p.resolved[n.Owner][n]; !ok {
		return nil
	}

	key := listKey{n.Owner, netpolicy.To}
	for _, peer := range api.Deref(p.lists[key]).Peers {
		if n.isNamedBy(peer) {
			all = append(all, p.planNetwork(key, singleAddress(n.Address), peer))
		}
	}

	return all
}

// AllowResolved lets the pod at client connect to the addresses of a DNS name, if its access.to has
// the name. The resolver calls it before it answers. host is in lower case without a final dot.
func (f *Firewall) AllowResolved(client netip.Addr, host string, addresses []netip.Addr, ttl time.Duration) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	// An unknown client gets the zero workload, which has no list, so nothing is allowed for it.
	workload, _ := f.state.findWorkload(client)
	list := api.Deref(f.state.findList(workload, netpolicy.To))

	name := resolvedName{Owner: list.Owner, Host: host}
	if !slices.ContainsFunc(list.Peers, name.isNamedBy) {
		return nil
	}

	ttl = min(max(ttl, minNameTTL), maxNameTTL)
	expiry := time.Now().Add(ttl + expiryStep).Truncate(expiryStep)

	// One huge answer must not evict all other names of the list.
	for _, address := range addresses[:min(len(addresses), maxResolved/2)] {
		name.Address = address

		hasChanged := f.state.addResolved(name, expiry)
		if hasChanged {
			f.unsaved.Notify()
		}
	}

	f.programOrRetry()

	return f.failure
}

// addResolved reports whether the name is new or expires later than before.
func (s *state) addResolved(name resolvedName, expiry time.Time) bool {
	names := s.resolved[name.Owner]
	if names == nil {
		names = map[resolvedName]time.Time{}
		s.resolved[name.Owner] = names
	}

	before, exists := names[name]
	if !expiry.After(before) {
		return false
	}

	if !exists && len(names) >= maxResolved {
		s.evictResolved(names)
	}

	names[name] = expiry
	s.changed[name] = true

	return true
}

// evictionSample is the number of names that are compared to evict one. It keeps a flood of
// queries cheap.
const evictionSample = 32

// evictResolved removes a name that expires early, and is not part of the current answer.
func (s *state) evictResolved(names map[resolvedName]time.Time) {
	var sample []resolvedName
	for name := range names {
		if s.changed[name] { // not yet planned for the kernel, like the names of the current answer
			continue
		}

		sample = append(sample, name)
		if len(sample) == evictionSample {
			break
		}
	}

	if len(sample) > 0 {
		s.removeResolved(slices.MinFunc(sample, func(a, b resolvedName) int { return names[a].Compare(names[b]) }))
	}
}

func (s *state) expireResolved(now time.Time) {
	for _, names := range s.resolved {
		for name, expiry := range names {
			if expiry.Before(now) {
				s.removeResolved(name)
			}
		}
	}
}

func (s *state) removeResolved(name resolvedName) {
	s.changed[name] = true
	delete(s.resolved[name.Owner], name)

	if len(s.resolved[name.Owner]) == 0 {
		delete(s.resolved, name.Owner)
	}
}
