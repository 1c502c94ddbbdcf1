package provider

import (
	"maps"
	"slices"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// nodeChanges has the changes of nodes and pools that this run has planned so far. Two of them may be harmless only one
// by one, so each is judged as if the earlier ones were made.
type nodeChanges struct {
	mu    sync.Mutex
	byRef map[string]nodeChange
}

type nodeChange struct {
	api.ProposedChange
	object api.Ref
	labels map[string]string // that the node gets
}

// combine records the proposal for a node or pool, and gives it the earlier ones. It ignores other kinds. next is nil
// for a deletion.
//
// Terraform plans resources in any order, so the result must not depend on it. A change that can repair what another
// one breaks is therefore left out: one that opens a node, lets a pool grow, or gives other labels than this one does.
func (c *nodeChanges) combine(p *proposal, stored, next api.Any) {
	var opens bool

	switch was := stored.(type) {
	case *api.Node:
		is, _ := next.(*api.Node)
		opens = is != nil && ((was.Spec.Closed() != "" && is.Spec.Closed() == "") ||
			len(omitEntries(was.Spec.Taints, is.Spec.Taints)) > 0)
	case *api.NodePool:
		is, _ := next.(*api.NodePool)
		opens = is != nil &&
			(is.Spec.MaxNodes > was.Spec.MaxNodes || len(omitEntries(was.Spec.Taints, is.Spec.Taints)) > 0)
	default:
		return
	}

	own := nodeChange{ProposedChange: p.change, object: p.object}
	if next != nil {
		own.labels = omitEntries(next.GetMeta().Labels, stored.GetMeta().Labels)
	}

	ref := stored.Ref().String()

	c.mu.Lock()
	defer c.mu.Unlock()

	if c.byRef == nil {
		c.byRef = map[string]nodeChange{}
	}

	delete(c.byRef, ref) // Terraform plans some resources twice

	if opens {
		return
	}

	for _, name := range slices.Sorted(maps.Keys(c.byRef)) {
		if other := c.byRef[name]; maps.Equal(other.labels, own.labels) && len(p.given) < api.MaxProposedChanges-1 {
			p.given = append(p.given, other.ProposedChange)
			p.givenObjects = append(p.givenObjects, other.object)
		}
	}

	if len(p.given) > 0 {
		p.subject += ", with the other changes of nodes,"
	}

	c.byRef[ref] = own
}

// omitEntries returns the entries of a map that another one does not have.
func omitEntries(all, omitted map[string]string) map[string]string {
	left := maps.Clone(all)
	maps.DeleteFunc(left, func(key, value string) bool {
		other, exists := omitted[key]
		return exists && other == value
	})

	return left
}
