package mirror

import (
	"path/filepath"
	"reflect"
	"slices"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// Nodes is the saved copy of the cluster's nodes. It has no watch of its own, because the agent has one.
// It keeps only what routing needs, so other changes of a node's status cause no write.
type Nodes struct {
	saver  *statefile.Saver[[]*api.Node]
	saved  []*api.Node // read by OpenNodes
	newest []*api.Node // last passed to saver
}

// OpenNodes reads the nodes that were saved in dir. Callers must close the result.
func OpenNodes(dir string, log hclog.Logger) *Nodes {
	path := filepath.Join(dir, "nodes.json")
	log = log.With("kind", api.Nodes.Plural)
	saved, _ := readSaved[[]*api.Node](path, log)

	return &Nodes{saver: statefile.StartSaver[[]*api.Node](path, saveInterval, log), saved: saved}
}

// Saved returns the names, subnets, addresses and keys that OpenNodes has read.
// It returns nil if the file was missing or damaged.
func (n *Nodes) Saved() []*api.Node { return n.saved }

// Save writes the nodes in the background if they have changed, and retries until that succeeds.
// Calls must not overlap.
func (n *Nodes) Save(all []*api.Node) {
	trimmed := make([]*api.Node, len(all))
	for i, node := range all {
		trimmed[i] = trimNode(node)
	}

	slices.SortFunc(trimmed, compareNames)

	if reflect.DeepEqual(trimmed, n.newest) {
		return
	}

	n.newest = trimmed
	n.saver.Save(func() []*api.Node { return trimmed })
	n.saver.RequestFlush() // these fields rarely change, and a pod is unreachable without them
}

// Close writes unsaved nodes, without a retry.
func (n *Nodes) Close() { n.saver.Close() }

// trimNode returns a copy of a node with only the fields that routes, tunnels and access rules need.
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
			PublicKey: node.Status.Network.PublicKey,
			Encrypted: node.Status.Network.Encrypted,
		},
	}

	return trimmed
}
