//go:build linux

package dns

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/miekg/dns"
)

// Upstreams returns the resolvers of a resolv.conf file. A missing file has none.
func Upstreams(path string) ([]netip.AddrPort, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}

	if err != nil {
		return nil, err
	}

	defer f.Close()

	conf, err := dns.ClientConfigFromReader(f)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}

	var out []netip.AddrPort
	for _, s := range conf.Servers {
		if a, err := netip.ParseAddr(s); err == nil {
			out = append(out, netip.AddrPortFrom(a, 53))
		}
	}

	return out, nil
}

const (
	upstreamTimeout = 2 * time.Second // for one resolver
	forwardTimeout  = 4 * time.Second // for all resolvers; programs usually wait for 5 s
	maxForwarded    = 512             // parallel queries; more are answered with SERVFAIL
)

// upstreams forwards queries to other resolvers.
type upstreams struct {
	servers []netip.AddrPort
	slots   chan struct{}
	timeout time.Duration // for one server
}

// newUpstreams returns upstreams without the address own, which would forward queries to
// itself.
func newUpstreams(servers []netip.AddrPort, own netip.AddrPort) upstreams {
	servers = slices.DeleteFunc(slices.Clone(servers), func(s netip.AddrPort) bool { return s == own })
	return upstreams{servers: servers, slots: make(chan struct{}, maxForwarded), timeout: upstreamTimeout}
}

// forward returns the answer of the first resolver that has one.
func (u upstreams) forward(query, reply *dns.Msg, network string, size int) *dns.Msg {
	if len(u.servers) == 0 {
		reply.Rcode = dns.RcodeRefused // programs then do not retry
		return reply
	}

	select {
	case u.slots <- struct{}{}:
		defer func() { <-u.slots }()
	default:
		reply.Rcode = dns.RcodeServerFailure
		return reply
	}

	client := &dns.Client{
		Net:     network,
		Timeout: u.timeout,
		UDPSize: uint16(min(size, dns.DefaultMsgSize)),
		Dialer:  &net.Dialer{Timeout: u.timeout},
	}

	deadline := time.Now().Add(forwardTimeout)
	for _, server := range u.servers {
		if time.Now().After(deadline) {
			break
		}

		answer, _, err := client.Exchange(query, server.String())
		if err != nil || answer.Rcode == dns.RcodeServerFailure || answer.Rcode == dns.RcodeRefused {
			continue // the next one may have an answer
		}

		answer.Id = query.Id
		answer.Truncate(size)

		return answer
	}

	reply.Rcode = dns.RcodeServerFailure

	return reply
}
