//go:build linux

package supervisor

import (
	"context"
	"errors"
	"net/netip"
	"syscall"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/dns"
)

// Timing of the attempts to bind an address that is in use.
const (
	bindTimeout = 5 * time.Second
	bindRetry   = 50 * time.Millisecond
)

// bindResolver returns the sockets of the resolver. It waits for an address that is in use: the agent of a
// killed supervisor has the previous sockets until the kernel has ended it.
func bindResolver(ctx context.Context, at netip.AddrPort) (*dns.Sockets, error) {
	ctx, cancel := context.WithTimeout(ctx, bindTimeout)
	defer cancel()

	for {
		sockets, err := dns.Bind(at)
		if !errors.Is(err, syscall.EADDRINUSE) || wait.Sleep(ctx, bindRetry) != nil {
			return sockets, err
		}
	}
}
