package mirror

import (
	"maps"
	"reflect"
	"slices"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/nodestream"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// Nodes is the saved copy of the cluster's nodes. It has no subscription of its own, because the agent has one.
// It keeps only what routing needs, so other changes of a node's status cause no write.
type Nodes struct {
	saver  *statefile.Saver[map[string]*api.Node]
	saved  []*api.Node          // read by OpenNodes
	newest map[string]*api.Node // last passed to saver
}

// OpenNodes reads the nodes that were saved in dir. Callers must close the result.
func OpenNodes(dir string, log hclog.Logger) *Nodes {
	journal := newJournal[*api.Node](dir, nodestream.Nodes)
	log = log.With("kind", api.Nodes.Plural)

	return &Nodes{
		saved: slices.SortedFunc(maps.Values(readSaved(journal, log)), compareNames),
		saver: statefile.StartJournalSaver(journal, saveInterval, log),
	}
}

// Saved returns the names, subnets, addresses and keys that OpenNodes has read.
// It returns nil if the file was missing or damaged.
func (n *Nodes) Saved() []*api.Node { return n.saved }

// Save writes the nodes in the background if they have changed, and retries until that succeeds.
// Calls must not overlap.
func (n *Nodes) Save(all []*api.Node) {
	trimmed := make(map[string]*api.Node, len(all))

	for _, node := range all {
		name := node.Meta.Name

		trimmed[name] = trimNode(node)
		if reflect.DeepEqual(trimmed[name], n.newest[name]) {
			trimmed[name] = n.newest[name] // the journal compares pointers
		}
	}

	if maps.Equal(trimmed, n.newest) {
		return
	}

	n.newest = trimmed
	n.saver.Save(func() map[string]*api.Node { return trimmed })
	n.saver.RequestFlush() // these fields rarely change, and a pod is unreachable without them
}

// Close writes unsaved nodes, without a retry.
func (n *Nodes) Close() { n.saver.Close() }

// trimNode returns a copy of a node with only the fields that routes, tunnels and access rules need.
// CreatedAt is among them, because the older node wins if two have the same subnet or key.
func trimNode(node *api.Node) *api.Node {
	trimmed := &api.Node{}
	trimmed.Meta.Name = node.Meta.Name
	trimmed.Meta.CreatedAt = node.Meta.CreatedAt
	trimmed.Effective.Subnet = node.Effective.Subnet
	trimmed.Status = api.NodeStatus{
		Address:           node.Status.Address,
		PublicAddress:     node.Status.PublicAddress,
		OtherAddresses:    node.Status.OtherAddresses,
		ExternalAddresses: node.Status.ExternalAddresses,
		Network: api.NodeNetwork{
			PublicKey:         node.Status.Network.PublicKey,
			Encrypted:         node.Status.Network.Encrypted,
			EncryptsByDefault: node.Status.Network.EncryptsByDefault,
			Unencrypted:       node.Status.Network.Unencrypted,
		},
	}

	return trimmed
}
