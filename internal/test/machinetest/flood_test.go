//go:build linux

package machinetest

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/net/http2"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/floodtest"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

// attack is what each connection of a flood sends. It reads nothing.
type attack struct {
	data     []byte
	protocol string // to negotiate with TLS, if any
	isSlow   bool   // sends two bytes in a second
	isUDP    bool
}

// floodedPort is a listening port, and the input that costs it most.
type floodedPort struct {
	name    string
	machine string
	address string
	pids    []int
	attacks []attack
}

func (p floodedPort) isEdge() bool { return strings.HasPrefix(p.name, "edge") }

const floodedRoute = `
resource "clusterd_route" "flooded" {
  name  = "flooded"
  hosts = ["flooded.test"]
  paths = { "/" = { respond = { body = "ok" } } }
}

resource "clusterd_app" "released" {
  name   = "released"
  image  = "nginx:1.0"
  cpu    = "10m"
  memory = "32Mi"
  env    = { DURING = %q }
  stop   = { grace_period = "1s" }
  update = { healthy_for = "0s" }
}
`

// TestFloods floods each port without credentials, while Terraform rolls out a release from another address.
func TestFloods(t *testing.T) {
	t.Setenv("GOGC", "100") // as on a real machine; make raises it

	const maxGrowth = 64 << 20

	c := startClusterWith(t, "floods", 2, 1)
	c.loadImages(t, "nginx-1.0")

	m := c.terraform(t, fmt.Sprintf(floodedRoute, "nothing"))
	m.apply(t)

	healthy := c.nodes(t)

	for _, port := range listFloodedPorts(t, c) {
		t.Run(port.name, func(t *testing.T) {
			if len(port.pids) != 1 {
				t.Fatalf("got the processes %v, want one", port.pids)
			}

			readMemory := func() uint64 {
				process, _ := procfs.NewProc(port.pids[0])
				status, _ := process.NewStatus() // empty after its end

				return status.RssAnon
			}
			before := readMemory()
			peak := before

			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)

			var running sync.WaitGroup
			defer running.Wait()
			defer cancel()

			running.Go(func() {
				for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
					peak = max(peak, readMemory())
				}
			})

			if err := port.startFlood(ctx, c.machine(t, port.machine), &running); err != nil {
				t.Fatal(err)
			}

			m.write(t, fmt.Sprintf(floodedRoute, port.name))
			m.apply(t)
			time.Sleep(time.Duration(chooseRounds(1, 40)) * time.Second) // the long test outlasts all timeouts
			cancel()
			running.Wait()

			t.Logf("the process grew from %d to %d MiB", before>>20, peak>>20)

			// The edge has its own limit, beyond which the kernel kills it.
			if peak-before > maxGrowth && !port.isEdge() {
				t.Errorf("want at most %d MiB more", maxGrowth>>20)
			}

			if readMemory() == 0 {
				t.Error("the process has ended")
			}
		})
	}

	for _, node := range healthy {
		got := c.getHealth(t, node.Meta.Name)
		if got.Verdict != api.VerdictReady || !got.Since.Equal(node.Status.Health.Since) {
			t.Errorf("node %s is %+v, want it ready since %s", node.Meta.Name, got, node.Status.Health.Since)
		}
	}

	log, err := os.ReadFile("/var/lib/clusterd/dev/" + c.name + "/logs/s1.log")
	if n := strings.Count(string(log), "listener=api reason=too_many_connections"); n != 1 {
		t.Errorf("the server has logged the flood of its API %d times (%v), want once", n, err)
	}
}

func listFloodedPorts(t *testing.T, c *cluster) []floodedPort {
	s1 := netip.MustParseAddrPort(get(t, c, api.Servers)[0].Spec.Gossip).Addr().String()
	w1 := c.nodes(t)[0].Status.Address

	server := processes(t, "clusterd server ", "/"+c.name+"/s1")
	edge := processes(t, "nodeagent edge ", "/"+c.name+"/w1/edge")

	silent := attack{}
	megabyte := strings.Repeat(" ", 1<<20)
	nested := "POST /v1/login HTTP/1.1\r\nHost: x\r\nContent-Length: 6005\r\n\r\n" + `{"a":` + strings.Repeat("[", 6000)
	request := func(size int) []byte { return floodtest.NewEndlessHeader("GET / HTTP/1.1", size) }

	listHTTP := func(h1, h2 string) []attack {
		return []attack{
			silent,
			{protocol: h1, data: request(1000), isSlow: true},
			{protocol: h1, data: request(6000)}, // fits into one slot
			{protocol: h1, data: request(1 << 20)},
			{
				protocol: h1,
				data:     []byte("POST /v1/login HTTP/1.1\r\nHost: x\r\nContent-Length: 9999999\r\n\r\n" + megabyte),
			},
			{protocol: h2, data: []byte(http2.ClientPreface + "\x0f\xff\xff" + megabyte[100:])}, // one large frame
			{protocol: h1, data: []byte(nested)},
			{protocol: h2, data: floodtest.NewCookieStreams(15_000)},
			{protocol: h2, data: floodtest.NewCookieStreams(150_000)},
			{protocol: h2, data: floodtest.NewTrailerStreams(400)},
		}
	}

	hello := floodtest.NewEndlessHello()
	handshakes := []attack{{data: hello}, {data: hello, isSlow: true}}
	https := append(listHTTP("http/1.1", "h2"), handshakes...)

	// The first byte is the type of a message of memberlist.
	encrypted, compressed := []byte("\x0a\x01\x40\x00\x00"+megabyte), []byte("\x09"+megabyte)
	gossip := []attack{
		silent,
		{data: encrypted, isSlow: true},
		{data: encrypted},
		{data: compressed},
		{data: compressed[:60_000], isUDP: true},
	}

	query := floodtest.NewPointerQuery(1800)
	dns := []attack{
		silent,
		{data: floodtest.PrefixLength(query), isSlow: true},
		{data: slices.Repeat(floodtest.PrefixLength(query), 100)},
		{data: floodtest.PrefixLength(floodtest.NewPointerQuery(32_000))},
		{data: query, isUDP: true},
	}

	// The first bytes are those of an Initial packet.
	quic := attack{data: []byte("\xc0\x00\x00\x00\x01\x08abcdefgh\x00\x00\x44\xb0" + megabyte[:1200]), isUDP: true}

	return []floodedPort{
		{"API", "s1", s1 + ":7443", server, https},
		{"peers", "s1", s1 + ":7444", server, https},
		{"gossip of a server", "s1", s1 + ":7946", server, gossip},
		{"gossip of a node", "w1", w1 + ":7947", c.supervisors(t, "w1"), gossip},
		{"DNS", "w1", "169.254.1.1:53", c.findParts(t, "w1", "agent"), dns},
		{"edge with HTTP", "w1", w1 + ":80", edge, listHTTP("", "")},
		{"edge with HTTPS", "w1", w1 + ":443", edge, slices.Concat(https, []attack{quic})},
	}
}

// startFlood opens connections from 16 loopback addresses of the machine. They last until ctx ends.
func (p floodedPort) startFlood(
	ctx context.Context,
	machine *networktest.Machine,
	running *sync.WaitGroup,
) (err error) {
	connections := 1000
	if p.isEdge() { // it may take gigabytes here; TestOneClientCannotExhaustTheMemory reaches the limit of a small one
		connections = 200
	}

	machine.Do(func() {
		for i := range connections {
			a := p.attacks[i%len(p.attacks)]
			ip := net.IPv4(127, 0, 1, byte(1+i/len(p.attacks)%16))

			dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: ip}}
			if a.isUDP {
				dialer.LocalAddr = &net.UDPAddr{IP: ip}
			}

			var conn net.Conn
			if conn, err = dialer.DialContext(ctx, dialer.LocalAddr.Network(), p.address); err != nil {
				return
			}

			context.AfterFunc(ctx, func() { conn.Close() })
			running.Go(func() { a.send(conn) })
		}
	})

	return err
}

// send writes until the attack is complete, or the connection is closed.
func (a attack) send(conn net.Conn) {
	if a.protocol != "" {
		conn = tls.Client(conn, &tls.Config{
			ServerName:         "flooded.test",
			NextProtos:         []string{a.protocol},
			InsecureSkipVerify: true,
		})
	}

	parts := slices.Values([][]byte{a.data})
	pause := 100 * time.Millisecond

	switch {
	case a.isSlow:
		parts = slices.Chunk(a.data, 1)
		pause = 500 * time.Millisecond
	case a.isUDP:
		parts = slices.Values(slices.Repeat([][]byte{a.data}, 500))
	}

	for part := range parts {
		if _, err := conn.Write(part); err != nil {
			return
		}

		time.Sleep(pause)
	}
}
