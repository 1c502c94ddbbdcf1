//go:build linux

package dns

import (
	"net"
	"net/netip"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// client is the sender of a query.
type client struct {
	address   netip.Addr
	namespace string // empty if the address is not that of a pod
}

func (s *Server) identify(remote net.Addr) client {
	c := client{address: limit.AddressOf(remote)}
	if s.cfg.FindNamespace != nil {
		c.namespace = s.cfg.FindNamespace(c.address)
	}

	return c
}

// Percentages of the free slots that one party can take.
const (
	namespaceShare = 50
	podShare       = 33
)

// slots limits parallel work, so that some is left for other pods and namespaces.
type slots struct {
	namespaces *limit.Shares[string]
	pods       *limit.Shares[netip.Addr]
	refusals   *limit.Refusals
	reason     limit.Reason
}

// newSlots returns n slots, whose refusals are logged with a reason.
func (s *Server) newSlots(n int, reason limit.Reason) *slots {
	return &slots{
		namespaces: limit.NewShares[string](n),
		pods:       limit.NewShares[netip.Addr](n),
		refusals:   s.refusals,
		reason:     reason,
	}
}

// acquire takes a slot unless the client has its share. After true, callers must call release.
func (s *slots) acquire(c client) bool {
	if s.pods.Acquire(c.address, podShare) {
		if s.namespaces.Acquire(c.namespace, namespaceShare) {
			return true
		}

		s.pods.Release(c.address)
	}

	s.refusals.Report(s.reason, "client", c.address, "namespace", c.namespace)

	return false
}

func (s *slots) release(c client) {
	s.namespaces.Release(c.namespace)
	s.pods.Release(c.address)
}
