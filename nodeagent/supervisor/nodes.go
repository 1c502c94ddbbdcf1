//go:build linux

package supervisor

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// nodeFile stores the other nodes on disk. So their pods can be reached after a restart
// even if no server answers.
type nodeFile struct {
	path string
	log  hclog.Logger
	last []byte
}

// load returns the nodes with their names, subnets, addresses and keys.
func (f *nodeFile) load() []*api.Node {
	nodes, _, err := statefile.Read[[]*api.Node](f.path)
	if err != nil {
		f.log.Warn("list of nodes not read; waiting for a server", "error", err)
	}

	return nodes
}

// save writes the nodes if they have changed.
func (f *nodeFile) save(all []*api.Node) {
	short := make([]*api.Node, len(all))
	for i, n := range all {
		short[i] = &api.Node{}
		short[i].Meta.Name, short[i].Effective.Subnet, short[i].Status.Address = n.Meta.Name, n.Effective.Subnet, n.Status.Address
		short[i].Meta.CreatedAt, short[i].Status.PublicAddress = n.Meta.CreatedAt, n.Status.PublicAddress
		short[i].Status.Network = api.NodeNetwork{
			PublicKey: n.Status.Network.PublicKey,
			Encrypted: n.Status.Network.Encrypted,
		}
		short[i].Status.OtherAddresses, short[i].Status.ExternalAddresses = n.Status.OtherAddresses, n.Status.ExternalAddresses
	}

	slices.SortFunc(short, func(a, b *api.Node) int { return strings.Compare(a.Meta.Name, b.Meta.Name) })

	b, err := json.Marshal(short)
	if err == nil && !bytes.Equal(b, f.last) {
		if err = atomicfile.Write(f.path, b); err == nil {
			f.last = b
		}
	}

	if err != nil {
		f.log.Warn("list of nodes not written", "error", err)
	}
}
