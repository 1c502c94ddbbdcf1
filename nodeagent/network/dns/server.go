//go:build linux

// Package dns is the DNS resolver for the pods of a node. It answers the names of the
// cluster and forwards all others to the servers of their domain, or to those of the node.
//
//	<service>.<namespace>.svc.cluster.local          the virtual IP; SRV for named ports
//	<app>-<ordinal>.<service>.<namespace>.svc.cluster.local   a pod of the service's stateful app
//	<a>-<b>-<c>-<d>.<service>.<namespace>.svc.cluster.local   any pod of a headless service, for its SRV records
//	tasks.<service>.<namespace>.svc.cluster.local    the addresses of the service's ready pods; SRV for each
//	<a>-<b>-<c>-<d>.tasks.<service>.<namespace>.svc.cluster.local   the target of such an SRV record
//	<app>.<namespace>.app.cluster.local              the addresses of the app's ready pods; SRV for each ordinal
//	<app>-<ordinal>.<app>.<namespace>.app.cluster.local   the address of a pod of a stateful app
//	<short name>.<namespace>.search.cluster.local    the service, or the host, that a pod means by a short name
//	<d>.<c>.<b>.<a>.in-addr.arpa                     the name of a virtual IP or stateful pod
//
// Services opt in to AAAA records, because many apps listen only on 0.0.0.0, and many clients try only one address.
//
// Invariants:
//   - Names of the cluster are answered from memory, so they resolve without the
//     control plane. For a service that is an alias of an outside name, only that name is forwarded.
//   - Queries for names and addresses of the cluster are never forwarded.
//   - No service hides a name outside the cluster from the pods of other namespaces.
//   - A name that exists without the requested record gets an empty answer, not
//     NXDOMAIN.
//   - Until the services are known, the answer is SERVFAIL and never NXDOMAIN.
//   - A pod resolves the services of its app that have all_ports, and its own ordinal, to its own address.
//     That needs no endpoints, so a program can bind to these names when it starts.
//   - No pod and no namespace can take all slots for queries or TCP connections.
//   - Namespaces share no cached answers. Config.Resolved is called for cached answers, too.
package dns

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/resolver"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/reach"
)

// Config configures a Server.
type Config struct {
	Address netip.AddrPort  // for queries of pods, UDP and TCP
	Sockets *Sockets        // bound to Address; nil: Listen creates them
	Machine resolver.Config // for names outside the cluster
	Node    netip.Addr      // IPv4 address of the node
	Ranges  []netip.Prefix  // IPv4 addresses of pods and services
	Log     hclog.Logger

	// MachineFile is the resolv.conf from which Machine was read. Run follows its changes, and calls
	// UpstreamsChanged after each. Set both or neither.
	MachineFile      string
	UpstreamsChanged func()

	// Resolved is called with the addresses of a name outside the cluster, before the client gets
	// them. After an error, the answer is SERVFAIL. May be nil.
	Resolved func(client netip.Addr, host string, addresses []netip.Addr, ttl time.Duration) error

	// LookedUp is called with the result of a pod's query for an address, before the pod gets it. May be nil.
	LookedUp func(client netip.Addr, result reach.Lookup)

	// FindNamespace returns the namespace of the pod with an address, or "". May be nil.
	FindNamespace func(client netip.Addr) string

	// ReportCached gets the sorted UIDs of the pods that are no longer ready, but whose addresses clients may have
	// cached. It learns of a pod before the call that changes its endpoint returns. May be nil.
	ReportCached func(uids []string)
}

// Server answers the DNS queries of one node's pods. It is a mirror.ServiceSink.
type Server struct {
	cfg       Config
	log       hclog.Logger
	refusals  *limit.Refusals
	zone      zone
	cache     cache
	machine   atomic.Pointer[machine]
	domains   atomic.Pointer[map[string]*upstreams] // by canonical name
	overtaken chan *exchanges                       // see finishOvertaken
	udp       net.PacketConn
	tcp       net.Listener

	startTimeout time.Duration
}

// startTimeout is how long the first queries wait until the services are known. Resolvers
// of programs give up after five seconds, and immediately after SERVFAIL.
const startTimeout = 3 * time.Second

// Listen creates the server's sockets in the network namespace of the calling thread.
func Listen(cfg Config) (*Server, error) {
	sockets := cfg.Sockets
	if sockets == nil {
		// sockets.open duplicates the descriptors below, so these can be closed on return.
		bound, err := Bind(cfg.Address)
		if err != nil {
			return nil, err
		}
		defer bound.Close()

		sockets = bound
	}

	s := newServer(cfg)

	var err error
	if s.udp, s.tcp, err = sockets.open(); err != nil {
		return nil, listenError(err)
	}

	return s, nil
}

func listenError(err error) error {
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("resolver: %w: another DNS server on this machine listens on all addresses; "+
			"configure it to listen on a specific one", err)
	}

	return fmt.Errorf("resolver: %w", err)
}

func newServer(cfg Config) *Server {
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}

	s := &Server{
		cfg:          cfg,
		log:          cfg.Log.Named("dns"),
		refusals:     limit.NewRefusals(cfg.Log, "dns"),
		overtaken:    make(chan *exchanges),
		startTimeout: startTimeout,
	}
	s.setMachine(cfg.Machine)
	s.zone.ready = make(chan struct{})
	s.zone.ranges = cfg.Ranges
	s.zone.expandShort = s.expandShort
	s.zone.localPods = map[netip.Addr]Pod{}
	s.zone.answers.report = cfg.ReportCached
	s.zone.answers.expiries = map[netip.Addr]time.Time{}
	s.zone.answers.withdrawn = map[string]time.Time{}

	return s
}

// Address returns the address of the server.
func (s *Server) Address() netip.AddrPort {
	return s.udp.LocalAddr().(*net.UDPAddr).AddrPort()
}

// KnowsServices reports whether the server has got the services. Until then, no name of the cluster resolves.
func (s *Server) KnowsServices() bool {
	s.zone.mu.RLock()
	defer s.zone.mu.RUnlock()

	return s.zone.isKnown
}

// Run answers queries until ctx ends.
func (s *Server) Run(ctx context.Context) error {
	select {
	case <-s.zone.ready:
	case <-time.After(s.startTimeout):
	case <-ctx.Done():
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	// A query to an upstream server is overtaken if another server answers first. These goroutines await its result,
	// which shows whether that server is slow or dead.
	var wg sync.WaitGroup
	for range maxOvertaken {
		wg.Go(func() { finishOvertaken(ctx, s.overtaken) })
	}

	if s.cfg.MachineFile != "" {
		wg.Go(func() { s.followMachine(ctx) })
	}

	fail := func(err error) { cancel(fmt.Errorf("resolver: %w", err)) }
	wg.Go(func() { fail(s.serveUDP(s.udp)) })
	wg.Go(func() { fail(s.serveTCP(ctx, s.tcp, s.newSlots(maxConnections, limit.TooManyConnections))) })

	<-ctx.Done()

	s.udp.Close()
	s.tcp.Close()
	wg.Wait()

	return context.Cause(ctx)
}

// answer returns the reply to a query that came by UDP or TCP.
func (s *Server) answer(query *dns.Msg, from net.Addr) *dns.Msg {
	network := from.Network()

	size := dns.MinMsgSize
	if opt := query.IsEdns0(); opt != nil {
		size = max(size, int(opt.UDPSize()))
	}

	if network == "tcp" {
		size = dns.MaxMsgSize
	}

	reply := new(dns.Msg).SetReply(query)
	reply.RecursionAvailable = true
	switch {
	case query.Opcode != dns.OpcodeQuery:
		reply.Rcode = dns.RcodeNotImplemented
	case len(query.Question) != 1 || query.Question[0].Qclass != dns.ClassINET:
		reply.Rcode = dns.RcodeRefused
	default:
		isOfCluster := s.zone.answer(query.Question[0], limit.AddressOf(from), reply)
		if !isOfCluster {
			return s.selectUpstreams(query.Question[0].Name).forward(s.identify(from), query, reply, network, size)
		}

		if reply.Rcode != dns.RcodeNameError {
			s.followAlias(from, query, reply)
			break
		}

		if records := s.searchMachineDomains(from, query); records != nil {
			reply.Rcode = dns.RcodeSuccess
			reply.Answer = records
			reply.Ns = nil
		}
	}

	if opt := query.IsEdns0(); opt != nil {
		// The argument false clears the DNSSEC OK bit: the names of the cluster are not signed.
		reply.SetEdns0(uint16(dns.DefaultMsgSize), false)
	}

	reply.Truncate(size)

	return reply
}
