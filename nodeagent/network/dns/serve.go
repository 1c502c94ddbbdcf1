//go:build linux

package dns

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/net/dns/dnsmessage"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// The server of miekg/dns is not used: it starts any number of goroutines, decodes a query before anyone can refuse
// it, and ignores its WriteTimeout.
const (
	// maxPackets is the number of UDP queries in progress. It exceeds maxForwarded, so that a pod that waits for
	// slow names outside the cluster still resolves those inside.
	maxPackets = 2 * maxForwarded
	// maxConnections is the number of open TCP connections of all clients.
	maxConnections = 512
	// maxQueryBytes is ten times the size of a query for the longest name.
	maxQueryBytes = dns.DefaultMsgSize
	// tcpTimeout is the time for reading a query, and for writing its answer.
	tcpTimeout = 8 * time.Second
)

// serveUDP answers queries until the socket fails or is closed. It drops those of a client above its share.
func (s *Server) serveUDP(socket net.PacketConn) error {
	var running sync.WaitGroup
	defer running.Wait()

	// Namespaces have no share here: Config.FindNamespace can wait for the firewall, and would stop all queries.
	pods := limit.NewShares[netip.Addr](maxPackets)
	buffer := make([]byte, maxQueryBytes)

	for {
		n, remote, err := socket.ReadFrom(buffer)
		if err != nil {
			return err
		}

		from := limit.AddressOf(remote)
		if !pods.Acquire(from, podShare) {
			s.refusals.Report(limit.TooManyRequests, "client", from)
			continue
		}

		query := slices.Clone(buffer[:n])

		running.Go(func() {
			defer pods.Release(from)

			if reply := s.answerPacked(query, remote); reply != nil {
				_, _ = socket.WriteTo(reply, remote) // the client asks again
			}
		})
	}
}

// serveTCP serves connections until the listener fails or is closed.
func (s *Server) serveTCP(ctx context.Context, listener net.Listener, slots *slots) error {
	var running sync.WaitGroup
	defer running.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	return limit.AcceptAll(listener, func(socket net.Conn) {
		from := s.identify(socket.RemoteAddr())
		if !slots.acquire(from) {
			socket.Close()
			return
		}

		running.Go(func() {
			defer slots.release(from)

			s.serveConn(ctx, socket)
		})
	})
}

// serveConn answers the queries of a TCP connection, and closes it.
func (s *Server) serveConn(ctx context.Context, socket net.Conn) {
	defer socket.Close()

	stop := context.AfterFunc(ctx, func() { socket.Close() })
	defer stop()

	limit.BoundSendQueue(socket)

	conn := dns.Conn{Conn: socket}
	buffer := make([]byte, maxQueryBytes)

	for {
		_ = conn.SetReadDeadline(time.Now().Add(tcpTimeout)) // it fails only if Read does

		n, err := conn.Read(buffer)
		if err != nil {
			return
		}

		reply := s.answerPacked(buffer[:n], socket.RemoteAddr())
		if reply == nil {
			return
		}

		_ = conn.SetWriteDeadline(time.Now().Add(tcpTimeout))

		if _, err := conn.Write(reply); err != nil {
			return
		}
	}
}

// answerPacked returns the reply to a query, both as on the wire. It is nil for input that is no query.
func (s *Server) answerPacked(packed []byte, from net.Addr) []byte {
	var parser dnsmessage.Parser

	header, err := parser.Start(packed)
	if err != nil || header.Response {
		return nil
	}

	query := &dns.Msg{MsgHdr: dns.MsgHdr{Id: header.ID, Opcode: int(header.OpCode)}}
	reply := new(dns.Msg)

	if query.Opcode != dns.OpcodeQuery {
		reply.SetRcode(query, dns.RcodeNotImplemented)
	} else if !skipQuery(&parser) || query.Unpack(packed) != nil {
		reply.SetRcode(query, dns.RcodeFormatError)
	} else {
		reply = s.answer(query, from)
	}

	// Access rules with DNS names learn their addresses from the replies. If that fails, withhold the reply: the client
	// would cache addresses that the rules do not allow yet.
	if err := s.reportResolved(from, query, reply); err != nil {
		reply = new(dns.Msg).SetRcode(query, dns.RcodeServerFailure)
	}

	s.reportLookup(limit.AddressOf(from), query, reply)

	result, err := reply.Pack()
	if err != nil {
		s.log.Debug("DNS answer not sent", "client", from, "error", err)
		return nil
	}

	return result
}

// skipQuery reads a message without decoding it, and reports whether it is safe to decode: it has one question, and no
// records except small ones for EDNS and a signature. Other records can list compressed names, which grow to 500 times
// their size when they are decoded.
func skipQuery(parser *dnsmessage.Parser) bool {
	const maxRecords, maxRecordBytes = 2, 512

	isEnd := func(err error) bool { return errors.Is(err, dnsmessage.ErrSectionDone) }

	if parser.SkipQuestion() != nil {
		return false
	}

	if !isEnd(parser.SkipQuestion()) || !isEnd(parser.SkipAnswer()) || !isEnd(parser.SkipAuthority()) {
		return false
	}

	for range maxRecords + 1 { // the extra round must find the end of the section
		record, err := parser.AdditionalHeader()
		if err != nil {
			return isEnd(err)
		}

		isExpected := record.Type == dnsmessage.TypeOPT || uint16(record.Type) == dns.TypeTSIG
		if !isExpected || record.Length > maxRecordBytes || parser.SkipAdditional() != nil {
			return false
		}
	}

	return false
}
