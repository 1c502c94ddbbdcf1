//go:build linux

package dns

import (
	"bytes"
	"encoding/hex"
	"net"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/floodtest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestPodGetsOnlyItsShareOfTCPConnections(t *testing.T) {
	tcp, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer tcp.Close()

	s := newServer(Config{})
	go func() { _ = s.serveTCP(t.Context(), tcp, s.newSlots(3, limit.TooManyConnections)) }()

	ask := func(host byte) (_ net.Conn, isAnswered bool) {
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, host)}}

		socket, err := dialer.Dial("tcp4", tcp.Addr().String())
		if err != nil {
			t.Fatal(err)
		}

		t.Cleanup(func() { socket.Close() })
		socket.SetDeadline(time.Now().Add(testkit.Timeout))

		conn := dns.Conn{Conn: socket}
		_ = conn.WriteMsg(new(dns.Msg).SetQuestion("example.com.", dns.TypeA))
		_, err = conn.ReadMsg()

		return socket, err == nil
	}

	first, isFirstAnswered := ask(1)
	_, isExcessAnswered := ask(1)
	_, isOtherAnswered := ask(2)

	if !isFirstAnswered || isExcessAnswered || !isOtherAnswered {
		t.Fatalf(
			"answers for a pod, its second connection and another pod: got %t, %t and %t, want true, false and true",
			isFirstAnswered,
			isExcessAnswered,
			isOtherAnswered,
		)
	}

	first.Close()
	testkit.Eventually(t, "the slot is free again", func() bool {
		_, isAnswered := ask(1)
		return isAnswered
	})
}

func TestCostlyQueriesAreNotDecoded(t *testing.T) {
	// The list of servers of a HIP record, each a pointer to the name of the question.
	pointers := []dns.RR{&dns.RFC3597{
		Hdr:   dns.RR_Header{Name: ".", Rrtype: dns.TypeHIP, Class: dns.ClassINET},
		Rdata: "00000000" + hex.EncodeToString(bytes.Repeat([]byte{0xc0, 12}, 200)),
	}}
	pad := func(size int) func(*dns.Msg) {
		return func(m *dns.Msg) {
			m.SetEdns0(1232, true).IsEdns0().Option = []dns.EDNS0{&dns.EDNS0_PADDING{Padding: make([]byte, size)}}
		}
	}

	for name, c := range map[string]struct {
		change func(*dns.Msg)
		want   int // a server without upstreams refuses valid queries
	}{
		"ordinary":          {func(*dns.Msg) {}, dns.RcodeRefused},
		"padded":            {pad(128), dns.RcodeRefused},
		"large options":     {pad(2000), dns.RcodeFormatError},
		"update":            {func(m *dns.Msg) { m.Opcode = dns.OpcodeUpdate }, dns.RcodeNotImplemented},
		"no question":       {func(m *dns.Msg) { m.Question = nil }, dns.RcodeFormatError},
		"two questions":     {func(m *dns.Msg) { m.Question = append(m.Question, m.Question...) }, dns.RcodeFormatError},
		"answer":            {func(m *dns.Msg) { m.Answer = pointers }, dns.RcodeFormatError},
		"authority":         {func(m *dns.Msg) { m.Ns = pointers }, dns.RcodeFormatError},
		"additional record": {func(m *dns.Msg) { m.Extra = pointers }, dns.RcodeFormatError},
	} {
		t.Run(name, func(t *testing.T) {
			query := new(dns.Msg).SetQuestion("example.com.", dns.TypeA)
			c.change(query)

			packed, err := query.Pack()
			if err != nil {
				t.Fatal(err)
			}

			var reply dns.Msg

			err = reply.Unpack(newServer(Config{}).answerPacked(packed, &net.UDPAddr{}))
			if err != nil || reply.Rcode != c.want || reply.Id != query.Id {
				t.Errorf("got %v, %v, want %s", &reply, err, dns.RcodeToString[c.want])
			}
		})
	}
}

func FuzzAnswerPacked(f *testing.F) {
	ordinary, _ := new(dns.Msg).SetQuestion("web.shop.svc.cluster.local.", dns.TypeA).SetEdns0(1232, true).Pack()
	f.Add(ordinary)
	f.Add(floodtest.NewPointerQuery(10))

	s := newServer(Config{})
	fill(s)

	f.Fuzz(func(t *testing.T, query []byte) {
		reply := s.answerPacked(query, &net.UDPAddr{})
		if s.answerPacked(reply, &net.UDPAddr{}) != nil {
			t.Errorf("the reply %x gets a reply, so two servers would answer each other forever", reply)
		}
	})
}
