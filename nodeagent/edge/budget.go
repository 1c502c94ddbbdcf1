//go:build linux

package edge

import (
	"net/netip"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// Tenths of Config.MaxSockets. One more remains for idle connections to pods, and for files.
const (
	connectionTenths = 6
	requestTenths    = 3
	// webSocketTenths come on top. The idle connection of a websocket to its pod takes little memory.
	webSocketTenths = 5
)

// Percentages of the free connections or requests that one party can take.
const (
	clientShare    = 20
	namespaceShare = 75
	backendShare   = 50
	mirrorShare    = 5
	responseShare  = 25 // of the disk, for the responses of a namespace; uploads get namespaceShare

	// quicClientShare is small because one packet can open all streams of a connection. The edge pauses reads when it
	// is short of memory, but cannot stop halfway through a packet. Browsers that are refused use TCP.
	quicClientShare = 2

	// Most clusters have few services with websockets.
	webSocketNamespaceShare = 90
	webSocketBackendShare   = 75
)

// budget has the slots for one kind of open requests.
// A request counts for its client, its namespace and its backend. Each gets only a share, so that one flood or one
// hanging app leaves slots for the others (decision 115).
type budget struct {
	clients    *limit.Shares[netip.Addr]
	namespaces *limit.Shares[string]
	backends   *limit.Shares[*backend]

	// Percentages of the free slots that one of them can take.
	namespaceShare, backendShare int
}

func newBudget(slots, namespaceShare, backendShare int) *budget {
	return &budget{
		clients:        limit.NewShares[netip.Addr](slots),
		namespaces:     limit.NewShares[string](slots),
		backends:       limit.NewShares[*backend](slots),
		namespaceShare: namespaceShare,
		backendShare:   backendShare,
	}
}

// tryAcquireClient takes a slot for a request of a client. If it returns true, callers must call releaseClient.
func (s *budget) tryAcquireClient(req *request) bool {
	return s.clients.Acquire(limit.ClientKey(req.client), req.table.selectClientShare(req.client))
}

func (s *budget) releaseClient(req *request) { s.clients.Release(limit.ClientKey(req.client)) }

// tryAcquire takes a slot for a request to a backend. If it returns true, callers must call release.
// percent is the share of the backend, which is smaller for a mirrored request.
func (s *budget) tryAcquire(b *backend, percent int) bool {
	if !s.namespaces.Acquire(b.service.namespace, s.namespaceShare) {
		return false
	}

	if !s.backends.Acquire(b, percent) {
		s.namespaces.Release(b.service.namespace)
		return false
	}

	return true
}

func (s *budget) release(b *backend) {
	s.backends.Release(b)
	s.namespaces.Release(b.service.namespace)
}
