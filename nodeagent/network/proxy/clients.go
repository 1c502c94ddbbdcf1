//go:build linux

package proxy

import (
	"fmt"
	"net/netip"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/conntable"
)

// CountConnections returns how many connections to each service this node has translated to a pod, of those that are
// open or were closed in the last two minutes. On a busy node, it sees only a sample. Counters in the rules would miss
// the pool of a database's client, which opens no connection for days.
func (p *Proxy) CountConnections() (map[series.Connection]int64, error) {
	sample, err := conntable.ReadSample()
	if err != nil {
		return nil, fmt.Errorf("list connections: %w", err)
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	return countConnections(sample, p.owner, p.cfg.Pods), nil
}

func countConnections(
	sample []conntable.Connection, owners map[Frontend]api.Ref, pods netip.Prefix,
) map[series.Connection]int64 {
	counts := map[series.Connection]int64{}

	for _, c := range sample {
		to := c.Destination.Addr()
		if c.Server == conntable.ToIPv4(to) {
			continue // not translated
		}

		client := c.Client
		if !pods.Contains(client) {
			client = netip.Addr{}
		}

		// Without a pod, the flow counts as translated, so that it may be one to a node port.
		for _, frontend := range (flow{protocol: Protocol(c.Protocol), to: c.Destination}).listFrontends() {
			if owner, ok := owners[frontend]; ok {
				service := api.Services.Ref(owner.Namespace, owner.Name) // the proxy's own references have no kind
				counts[series.Connection{Service: service, Pod: client}]++

				break
			}
		}
	}

	return counts
}
