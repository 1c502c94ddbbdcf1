//go:build linux

package process

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/egress"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/hostport"
)

// clusterInterval is the time between two lookups of the cluster's addresses.
const clusterInterval = 5 * time.Second

// updateCluster looks up the addresses of the cluster itself. A routing rule with a url must not lead to them, so they
// are needed only if there is such a rule. It schedules the next lookup in the loop that also fetches the keys of
// certificates.
func (m *Manager) updateCluster(ctx context.Context, in inputs) {
	if m.cfg.Cluster == nil || time.Since(m.clusterAt) < clusterInterval || !hasURL(in.routesToServe()) {
		return
	}

	m.clusterAt = time.Now()
	time.AfterFunc(clusterInterval, m.wakeKeys.Notify)

	if prefixes := resolveCluster(ctx, m.cfg.Cluster(), in.Cluster); !slices.Equal(prefixes, in.Cluster) {
		m.change(func(in *inputs) { in.Cluster = prefixes })
	}
}

// resolveCluster returns the sorted addresses of a cluster. While the name of a server does not resolve,
// the previous addresses stay.
func resolveCluster(ctx context.Context, cluster egress.Cluster, previous []netip.Prefix) []netip.Prefix {
	ctx, cancel := context.WithTimeout(ctx, time.Second) // certificates wait meanwhile
	defer cancel()

	var err error
	if cluster.Servers, err = hostport.ResolveAll(ctx, cluster.Servers); err != nil {
		cluster.Networks = slices.Concat(cluster.Networks, previous)
	}

	prefixes := cluster.Prefixes()
	slices.SortFunc(prefixes, netip.Prefix.Compare)

	return slices.Compact(prefixes)
}

func hasURL(routes map[string]*api.Route) bool {
	for _, r := range routes {
		for _, rule := range r.Effective.Paths {
			if rule.URL != "" {
				return true
			}
		}
	}

	return false
}
