//go:build linux

package access

import (
	"cmp"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// checkpoint lets a restarted agent enforce the access rules without a server. It has the node's pods, their lists
// access.from and access.to, and the DNS names that they have resolved. The saved copy of the access groups has the
// lists, too, but a pod may start before that is written.
type checkpoint struct {
	Pods  map[netip.Addr]Pod                        `json:"pods"`
	Lists map[netpolicy.Direction][]*netpolicy.List `json:"lists"`
	Names []savedName                               `json:"names"`
}

type savedName struct {
	resolvedName
	Expiry time.Time
}

// buildCheckpoint returns nil if the cluster has no rules.
func (s *state) buildCheckpoint() *checkpoint {
	if !s.isActive() {
		return nil
	}

	c := &checkpoint{Pods: maps.Clone(s.local), Lists: map[netpolicy.Direction][]*netpolicy.List{}}

	// Pods share lists. nil stands for a pod without one, and is never saved.
	isSaved := map[*netpolicy.List]bool{nil: true}
	for _, workload := range s.localPods() {
		for _, d := range netpolicy.Directions {
			if list := s.findList(workload, d); !isSaved[list] {
				c.Lists[d] = append(c.Lists[d], list)
				isSaved[list] = true
			}
		}
	}

	for _, names := range s.resolved {
		for name, expiry := range names {
			c.Names = append(c.Names, savedName{resolvedName: name, Expiry: expiry})
		}
	}

	// In the order of a map, equal checkpoints would differ.
	slices.SortFunc(c.Names, func(a, b savedName) int {
		return cmp.Or(a.Expiry.Compare(b.Expiry), a.Address.Compare(b.Address), cmp.Compare(a.Host, b.Host))
	})

	return c
}

// save writes the checkpoint. The caller must not hold mu.
func (f *Firewall) save() error {
	f.saving.Lock()
	defer f.saving.Unlock()

	f.mu.Lock()
	c := f.state.buildCheckpoint()
	f.mu.Unlock()

	if c == nil {
		f.saved = nil
		return statefile.Remove(f.cfg.Path)
	}

	if reflect.DeepEqual(c, f.saved) { // most lists that change are those of other nodes' pods
		return nil
	}

	// After a failed write, the content of the file is unknown, so the next save must not be skipped.
	f.saved = nil
	if err := statefile.Write(f.cfg.Path, c); err != nil {
		return err
	}

	f.saved = c

	return nil
}

// restore adds the checkpoint of the previous agent to the state, if there is one.
func (s *state) restore(path string) error {
	c, _, err := statefile.Read[checkpoint](path)
	if err != nil {
		return err
	}

	maps.Copy(s.local, c.Pods)

	for d, lists := range c.Lists {
		for _, list := range lists {
			s.setList(listKey{list.Owner, d}, list)

			// The list may have been removed while no agent ran. Its owner is noted, so that the list is dropped if the
			// access groups no longer have it.
			s.restored = append(s.restored, list.Owner)
		}
	}

	for _, name := range c.Names {
		s.addResolved(name.resolvedName, name.Expiry)
	}

	return nil
}
