package agent

import (
	"context"
	"slices"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/tunnel"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/stream"
)

// Addresses returns the addresses (host:port) of the servers, sorted and without
// duplicates.
func Addresses(all []*api.Server) (addrs []string) {
	for _, s := range all {
		addrs = append(addrs, s.Spec.Address)
	}

	slices.Sort(addrs)

	return slices.Compact(addrs)
}

// URLs returns the base URLs of the servers at addrs (host:port).
func URLs(addrs []string) []string {
	out := make([]string, len(addrs))
	for i, a := range addrs {
		out[i] = "https://" + a
	}

	return out
}

// Seeds returns the gossip addresses of the servers, or none if no server answers.
func Seeds(ctx context.Context, c *client.Client) (gossips []string) {
	all, _, err := client.Of(c, api.Servers).List(ctx, "", nil)
	if err != nil {
		return nil
	}

	for _, s := range all {
		if s.Spec.Gossip != "" {
			gossips = append(gossips, s.Spec.Gossip)
		}
	}

	return gossips
}

// keepTunnels keeps a connection to every server of the cluster.
func (a *Agent) keepTunnels(ctx context.Context, changes *stream.Subscription) {
	// Servers take a connection as a health signal. If it came before the first results of the node's health checks,
	// the status from before a reboot would make the node ready.
	a.checks.waitForFirstResults()

	var dialers sync.WaitGroup
	defer dialers.Wait()

	tunnels := map[string]context.CancelFunc{} // by address
	setAddresses := func(addresses []string) {
		for _, address := range addresses {
			if tunnels[address] == nil {
				tunnelCtx, cancel := context.WithCancel(ctx)
				tunnels[address] = cancel
				dialers.Go(func() { a.keepTunnel(tunnelCtx, address) })
			}
		}

		for address, cancel := range tunnels {
			if !slices.Contains(addresses, address) {
				cancel()
				delete(tunnels, address)
			}
		}
	}

	// The configured servers are used until the cluster has sent its own list.
	setAddresses(a.cfg.Servers)

	stream.FollowAll(ctx, changes, func(all []*api.Server) {
		if len(all) == 0 { // the server that sent this exists, so the list must be wrong
			return
		}

		setAddresses(Addresses(all))

		if a.cfg.ServersChanged != nil {
			a.cfg.ServersChanged(all)
		}
	})
}

// keepTunnel keeps a connection to the server at address (host:port) until ctx ends.
func (a *Agent) keepTunnel(ctx context.Context, address string) {
	dialer := &tunnel.Dialer{Addr: address, TLS: a.cfg.TLS, Handler: a.mux, Log: a.log.Named("tunnel")}

	if a.cfg.Identity != nil {
		dialer.Rejected = a.cfg.Identity.ReportRejected
	}

	_ = dialer.Run(ctx) // it returns only when ctx ends
}
