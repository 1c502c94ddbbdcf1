//go:build linux

// Package networktest simulates machines with network namespaces. They are connected by a
// switch. Everything in them is removed when the test ends, because only open files of
// the test keep the namespaces alive.
//
// Nothing is visible outside of the namespaces. The tests require root.
package networktest

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/thread"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// Machine is a network namespace.
type Machine struct {
	Name string
	IP   netip.Addr // address in the network of the switch
	Hub  *Machine   // has the switch, with a port that is named like the machine
	ns   netns.NsHandle
}

// New returns n machines on a new switch: 192.0.2.1, 192.0.2.2, …
func New(t testing.TB, n int) []*Machine {
	t.Helper()
	testkit.Require(t, testkit.Root)

	hub := create(t, "hub")
	hubLinks := hub.Netlink(t)
	must(t, hubLinks.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "switch", Flags: net.FlagUp}}))

	bridge, err := hubLinks.LinkByName("switch")
	must(t, err)

	var all []*Machine
	for i := range n {
		m := create(t, fmt.Sprintf("m%d", i+1))
		m.Hub = hub
		m.IP = netip.AddrFrom4([4]byte{192, 0, 2, byte(i + 1)})
		must(t, hubLinks.LinkAdd(&netlink.Veth{
			LinkAttrs:     netlink.LinkAttrs{Name: m.Name, MasterIndex: bridge.Attrs().Index, Flags: net.FlagUp},
			PeerName:      "eth0",
			PeerNamespace: netlink.NsFd(int(m.ns)),
		}))

		own := m.Netlink(t)
		for _, name := range []string{"lo", "eth0"} {
			l, err := own.LinkByName(name)
			must(t, err)
			must(t, own.LinkSetUp(l))

			if name == "eth0" {
				ip := &net.IPNet{IP: m.IP.AsSlice(), Mask: net.CIDRMask(24, 32)}
				must(t, own.AddrAdd(l, &netlink.Addr{IPNet: ip}))
			}
		}

		all = append(all, m)
	}

	return all
}

// create creates a namespace that exists until the test ends.
func create(t testing.TB, name string) *Machine {
	t.Helper()
	m := &Machine{Name: name, ns: netns.None()}

	must(t, thread.Run(func() (err error) {
		m.ns, err = netns.New()
		return err
	}))
	t.Cleanup(func() { m.ns.Close() })

	return m
}

// At returns the machine or pod whose network namespace is the file at path.
func At(t testing.TB, path string) *Machine {
	t.Helper()
	ns, err := netns.GetFromPath(path)
	must(t, err)
	t.Cleanup(func() { ns.Close() })

	return &Machine{Name: path, ns: ns}
}

// Netlink returns the machine's links, addresses and routes.
func (m *Machine) Netlink(t testing.TB) *netlink.Handle {
	t.Helper()

	handle, err := netlink.NewHandleAt(m.ns, unix.NETLINK_ROUTE)
	must(t, err)
	t.Cleanup(handle.Close)

	return handle
}

// FD returns the file descriptor of the machine's network namespace.
func (m *Machine) FD() int { return int(m.ns) }

// Do calls f in the machine's network namespace. Goroutines that f starts are not in it.
func (m *Machine) Do(f func()) {
	_ = thread.Run(func() error {
		if err := netns.Set(m.ns); err != nil {
			panic(err)
		}

		f()

		return nil
	})
}

// Dial connects from the machine.
func (m *Machine) Dial(network, address string, timeout time.Duration) (c net.Conn, err error) {
	m.Do(func() { c, err = net.DialTimeout(network, address, timeout) })
	return c, err
}

// Serve answers every TCP connection and UDP packet to a port with "name client", where
// client is the client's address. After that, TCP connections return what they receive.
// Call stop to end it.
func (m *Machine) Serve(t testing.TB, name string, port int) (stop func()) {
	t.Helper()

	var (
		tcp            net.Listener
		udp            net.PacketConn
		tcpErr, udpErr error
	)

	address := fmt.Sprintf(":%d", port)
	m.Do(func() {
		tcp, tcpErr = net.Listen("tcp", address)
		udp, udpErr = net.ListenPacket("udp", address)
	})
	must(t, tcpErr)
	must(t, udpErr)

	go serveTCP(t.Context(), tcp, name)
	go serveUDP(udp, name)

	stop = func() {
		tcp.Close()
		udp.Close()
	}
	t.Cleanup(stop)

	return stop
}

// serveTCP answers connections. They stay open until ctx ends, even if the listener is closed before.
func serveTCP(ctx context.Context, listener net.Listener, name string) {
	for {
		c, err := listener.Accept()
		if err != nil {
			return
		}

		go func() {
			defer c.Close()

			stop := context.AfterFunc(ctx, func() { c.Close() })
			defer stop()

			fmt.Fprintf(c, "%s %s\n", name, host(c.RemoteAddr()))
			_, _ = io.Copy(c, c)
		}()
	}
}

func serveUDP(socket net.PacketConn, name string) {
	buf := make([]byte, 2048)
	for {
		_, from, err := socket.ReadFrom(buf)
		if err != nil {
			return
		}

		_, _ = socket.WriteTo(fmt.Appendf(nil, "%s %s\n", name, host(from)), from)
	}
}

// Ask connects from the machine to a port of Serve and returns the answer.
func (m *Machine) Ask(network, address string, timeout time.Duration) (name, client string, err error) {
	c, err := m.Dial(network, address, timeout)
	if err != nil {
		return "", "", err
	}
	defer c.Close()

	return Answer(c, timeout)
}

// Answer reads the answer of Serve.
func Answer(c net.Conn, timeout time.Duration) (name, client string, err error) {
	c.SetDeadline(time.Now().Add(timeout))

	if c.RemoteAddr().Network() == "udp" {
		if _, err := c.Write([]byte("?")); err != nil {
			return "", "", err
		}
	}

	buf := make([]byte, 256) // a datagram must be read in one call

	n, err := c.Read(buf)
	if err != nil {
		return "", "", err
	}

	_, err = fmt.Sscan(string(buf[:n]), &name, &client)

	return name, client, err
}

func host(a net.Addr) string {
	h, _, _ := net.SplitHostPort(a.String())
	return h
}

func must(t testing.TB, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}
