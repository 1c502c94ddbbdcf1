//go:build linux

package process

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"
	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/detached"
)

const (
	loadConnections = 1500 // of each of two addresses
	loadStreams     = 100  // of each connection
	loadTime        = 50 * time.Second
	visitInterval   = 100 * time.Millisecond
)

// BenchmarkBusyNeighbors measures a visitor while two other addresses keep all streams of many connections busy. Each
// request of the visitor opens a new TLS connection. The edge has the memory of a node with 8 GiB, and the first CPU.
// The load, the pod and the visitor share the second CPU.
func BenchmarkBusyNeighbors(b *testing.B) {
	for _, protocol := range []string{"h2", "h3"} {
		for _, path := range []string{"fast", "slow"} {
			b.Run(protocol+"-"+path, func(b *testing.B) { measureVisitor(b, protocol, "/"+path) })
		}
	}
}

func measureVisitor(b *testing.B, protocol, path string) {
	n := newNode(b)
	n.timeout = func() time.Duration { return answerTimeout }
	n.cfg.Settings.Memory = 2 << 30
	n.addCertificate()
	n.paths = map[string]http.HandlerFunc{
		"/slow": func(http.ResponseWriter, *http.Request) { time.Sleep(5 * time.Second) },
	}

	pinToCPU(b, os.Getpid(), 1)
	n.startAgent("a", 1)
	n.waitForProblem("", "")
	pid := n.waitForEdge(0)
	pinToCPU(b, pid, 0)

	// The load has its own process, so that its goroutines do not delay those of the visitor and the pod.
	load := exec.Command(detached.ThisProgram)
	load.Args = []string{"test-load", protocol, path}
	load.Stderr = os.Stderr
	load.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	check(b, load.Start())

	times := make([]float64, loadTime/visitInterval)

	var visits sync.WaitGroup
	for i := range times {
		visits.Go(func() { times[i] = timeVisit() })
		time.Sleep(visitInterval)
	}

	visits.Wait()
	check(b, load.Process.Kill())
	_ = load.Wait() // reports the signal

	var late []time.Duration
	for i, seconds := range times {
		if seconds >= 1 {
			late = append(late, time.Duration(i)*visitInterval)
		}
	}

	b.Logf("visits that were late began after %v", late)
	slices.Sort(times)
	inTime := len(times) - len(late)
	b.ReportMetric(0, "ns/op")
	b.Logf("%d of %d visits within a second; median %.3f s, 99th percentile %.3f s",
		inTime, len(times), times[len(times)/2], times[len(times)*99/100])

	if inTime*100 < len(times)*99 {
		b.Error("want 99 of 100 visits within a second")
	}

	if starts := n.group.starts.Load(); starts != 1 {
		b.Fatalf("the edge was started %d times, want once", starts)
	}

	families, err := n.Gather()
	check(b, err)

	for _, family := range families {
		if family.GetName() == "clusterd_edge_requests_total" {
			for _, m := range family.Metric { // the first label is the status code
				b.Logf("%.0f responses with the status %s", m.GetCounter().GetValue(), m.Label[0].GetValue())
			}
		}
	}

	edge, err := procfs.NewProc(pid)
	check(b, err)
	status, err := edge.NewStatus()
	check(b, err)
	stat, err := edge.Stat()
	check(b, err)

	// The cgroup enforces the limit, so an edge that exceeds it has been started twice.
	b.Logf("the edge took %d of its %d MiB and %.0f s of CPU, and shed %.0f connections", status.VmHWM>>20,
		n.cfg.Settings.Memory>>20, stat.CPUTime(), n.readMetric("clusterd_edge_connections_shed_total"))
}

func pinToCPU(b *testing.B, pid, cpu int) {
	out, err := exec.Command("taskset", "--all-tasks", "--pid", "--cpu-list", strconv.Itoa(cpu), strconv.Itoa(pid)).
		CombinedOutput()
	if err != nil {
		b.Fatalf("taskset: %v: %s", err, out)
	}
}

// timeVisit returns the seconds that a request on a new connection takes, or infinity if it fails.
func timeVisit() float64 {
	transport := &http.Transport{
		DialTLSContext:    func(context.Context, string, string) (net.Conn, error) { return dialEdge(4) },
		ForceAttemptHTTP2: true,
	}
	defer transport.CloseIdleConnections()

	start := time.Now()

	resp, err := (&http.Client{Transport: transport, Timeout: 5 * time.Second}).Get("https://" + certifiedHost)
	if err != nil {
		return math.Inf(1)
	}
	defer resp.Body.Close()

	if body, _ := io.ReadAll(resp.Body); string(body) != "a" {
		return math.Inf(1)
	}

	return time.Since(start).Seconds()
}

func newLoadTLS(protocol string) *tls.Config {
	return &tls.Config{
		ServerName:         certifiedHost,
		NextProtos:         []string{protocol},
		InsecureSkipVerify: true,
	}
}

// dialEdge opens a connection for HTTP/2 from the address 127.0.0.client.
func dialEdge(client byte) (net.Conn, error) {
	dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, client)}}
	return tls.DialWithDialer(dialer, "tcp", "127.0.0.1:443", newLoadTLS("h2"))
}

// generateLoad keeps the connections of two addresses busy for a minute, and replaces those that end.
func generateLoad(protocol, path string) {
	for _, client := range []byte{2, 3} {
		socket, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, client)})
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}

		transport := &quic.Transport{Conn: socket}

		for range loadConnections {
			go func() {
				for {
					if protocol == "h2" {
						loadHTTP2(client, path)
						time.Sleep(time.Second)
					} else {
						loadHTTP3(transport, path)
						time.Sleep(10 * time.Second) // handshakes that are refused would keep this CPU busy
					}
				}
			}()

			time.Sleep(time.Millisecond) // likewise for the first ones
		}
	}

	time.Sleep(time.Minute)
}

// loadHTTP2 sends a request for each one that ends, until the connection fails. It writes the frames itself, because
// the client of net/http needs as much CPU time as the edge.
func loadHTTP2(client byte, path string) {
	c, err := dialEdge(client)
	if err != nil {
		return
	}
	defer c.Close()

	// The block has no reference to an earlier one, so all requests can share it.
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)

	for _, field := range [][2]string{
		{":method", "GET"}, {":scheme", "https"}, {":authority", certifiedHost}, {":path", path},
	} {
		_ = encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1], Sensitive: true})
	}

	// Flush reports the errors of all writes.
	in, out := bufio.NewReader(c), bufio.NewWriter(c)
	framer := http2.NewFramer(out, in)
	_, _ = out.WriteString(http2.ClientPreface)
	_ = framer.WriteSettings()
	_ = framer.WriteWindowUpdate(0, 1<<30)

	for open, id := 0, uint32(1); ; {
		for ; open < loadStreams; open, id = open+1, id+2 {
			_ = framer.WriteHeaders(http2.HeadersFrameParam{
				StreamID:      id,
				BlockFragment: block.Bytes(),
				EndStream:     true,
				EndHeaders:    true,
			})
		}

		if in.Buffered() == 0 && out.Flush() != nil {
			return
		}

		frame, err := framer.ReadFrame()
		if err != nil {
			return
		}

		switch f := frame.(type) {
		case *http2.SettingsFrame:
			if !f.IsAck() {
				_ = framer.WriteSettingsAck()
			}
		case *http2.RSTStreamFrame:
			open--
		case interface{ StreamEnded() bool }:
			if f.StreamEnded() {
				open--
			}
		}
	}
}

// loadHTTP3 is like loadHTTP2.
func loadHTTP3(transport *quic.Transport, path string) {
	edge := &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 443}

	c, err := transport.Dial(context.Background(), edge, newLoadTLS("h3"), nil)
	if err != nil {
		return
	}
	defer c.CloseWithError(0, "") //nolint:errcheck // always nil

	client := &http.Client{Transport: new(http3.Transport).NewClientConn(c)}

	var streams sync.WaitGroup
	for range loadStreams {
		streams.Go(func() {
			for c.Context().Err() == nil {
				if resp, err := client.Get("https://" + certifiedHost + path); err == nil {
					_, _ = io.Copy(io.Discard, resp.Body)
					resp.Body.Close()
				}
			}
		})
	}

	streams.Wait()
}
