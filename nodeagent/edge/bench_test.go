//go:build linux

package edge

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/procfs"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestMain is also the proxies that the benchmarks measure as processes:
//
//	edge.test bare HTTP-PORT TLS-PORT POD-PORT
//	edge.test edge HTTP-PORT TLS-PORT POD-PORT ROUTES [ACCESS-LOG]
func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "8") // most tests wait for timeouts
	flag.Parse()

	switch flag.Arg(0) {
	case "bare":
		runBareProxy()
	case "edge":
		runEdge()
	default:
		testkit.Main(m)
	}
}

// runBareProxy is the floor of the edge: what net/http needs to pass a request on, without routes, checks, limits
// or logs.
func runBareProxy() {
	PaceGC()

	idle := make(chan *bufio.ReadWriter, 1000)
	server := &http.Server{ReadHeaderTimeout: time.Minute, IdleTimeout: time.Minute}
	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var pod *bufio.ReadWriter
		select {
		case pod = <-idle:
		default:
			c := must(net.Dial("tcp", "127.0.0.1:"+flag.Arg(3)))
			pod = bufio.NewReadWriter(bufio.NewReader(c), bufio.NewWriter(c))
		}

		must(0, errors.Join(r.Write(pod.Writer), pod.Flush()))

		resp := must(http.ReadResponse(pod.Reader, r))
		maps.Copy(w.Header(), resp.Header)
		_, _ = w.Write(must(io.ReadAll(resp.Body)))
		resp.Body.Close()

		idle <- pod
	})

	go func() {
		must(0, server.ServeTLS(must(net.Listen("tcp", "127.0.0.1:"+flag.Arg(2))), "pair.pem", "pair.pem"))
	}()

	must(0, server.Serve(must(net.Listen("tcp", "127.0.0.1:"+flag.Arg(1)))))
}

func runEdge() {
	PaceGC()

	config := Config{Metrics: prometheus.NewRegistry(), MaxSockets: 20_000}
	if file := flag.Arg(5); file != "" {
		config.AccessLog = must(os.Create(file))
	}

	state := newState(must(strconv.Atoi(flag.Arg(4))), must(strconv.Atoi(flag.Arg(3))))
	putRoute(&state, "r0", `"hosts": ["localhost", "r0.test"], "service": "r0"`)
	config.IsOnLoopback = true
	p := New(config)
	p.Update(state)
	must(0, p.Serve(context.Background(), Listeners{
		HTTPS: must(net.Listen("tcp", "127.0.0.1:"+flag.Arg(2))),
		HTTP:  must(net.Listen("tcp", "127.0.0.1:"+flag.Arg(1))),
	}))
}

// newState returns routes that each have a certificate, a service and a pod.
func newState(routes, podPort int) State {
	state := State{}
	for i := range routes {
		name := fmt.Sprint("r", i)
		putRoute(&state, name, `"service": "`+name+`"`)
		putService(&state, name, newEndpoint(name, &net.TCPAddr{Port: podPort}))
	}

	return state
}

// process is a proxy or its backend.
type process struct {
	name  string
	pid   int
	ports map[string]string // by scheme
}

// startProcess runs a command beside testdata/NAME.conf. In both, it replaces @HTTP and @TLS by
// free ports, and @POD by the port of the backend.
func startProcess(b *testing.B, name, command string, backend process) process {
	p := process{name: name, ports: map[string]string{}}
	dir := b.TempDir()

	for _, scheme := range []string{"http", "https"} {
		_, p.ports[scheme], _ = net.SplitHostPort(testkit.FreeAddress(b))
	}

	fill := strings.NewReplacer(
		"@HTTP", p.ports["http"],
		"@TLS", p.ports["https"],
		"@POD", backend.ports["http"],
		"@DIR", dir,
		"@SELF", must(os.Executable()),
	).Replace
	config, _ := os.ReadFile("testdata/" + name + ".conf") // the edge has none
	pair := newKeyPair("localhost")
	must(0, os.WriteFile(filepath.Join(dir, "conf"), []byte(fill(string(config))), 0o600))
	must(0, os.WriteFile(filepath.Join(dir, "pair.pem"), []byte(pair.Chain+pair.Key), 0o600))

	words := strings.Fields(fill(command))
	cmd := exec.CommandContext(b.Context(), words[0], words[1:]...)
	cmd.Dir = dir
	cmd.Env = []string{"HOME=" + dir, "GOMAXPROCS=2", "LD_LIBRARY_PATH=" + os.Getenv("LD_LIBRARY_PATH")}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	log := must(os.Create(filepath.Join(dir, "log")))
	defer log.Close()

	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		b.Fatalf("%v: make bench PART=edge provides it", err)
	}

	b.Cleanup(func() { _ = cmd.Wait() })

	p.pid = cmd.Process.Pid
	testkit.EventuallyNoError(b, name+" answers", func() error {
		if got := flatten(http.Get("http://localhost:" + p.ports["http"])).Get("Status"); got != "200" {
			return fmt.Errorf("got the status %s, want 200; its log: %s", got, must(os.ReadFile(log.Name())))
		}

		return nil
	})

	return p
}

// measure returns the CPU time and the anonymous memory of the process and its children.
func (p process) measure() (seconds, megabytes float64) {
	for _, proc := range must(procfs.AllProcs()) {
		if stat, err := proc.Stat(); err == nil && (stat.PID == p.pid || stat.PPID == p.pid) {
			seconds += stat.CPUTime()
			megabytes += float64(must(proc.NewStatus()).RssAnon) / 1e6
		}
	}

	return seconds, megabytes
}

// wrkResultRE only matches if no line with errors is between the two results.
var wrkResultRE = regexp.MustCompile(`(\d+) requests in .*\nRequests/sec: +([\d.]+)`)

// load returns requests per second, and microseconds of CPU time per request.
func (p process) load(b *testing.B, scheme string) (rate, cost float64) {
	before, _ := p.measure()

	out, err := exec.Command("wrk", "-t1", "-c32", "-d2s", scheme+"://localhost:"+p.ports[scheme]).CombinedOutput()
	after, _ := p.measure()
	result := wrkResultRE.FindStringSubmatch(string(out))
	if result == nil {
		b.Fatalf("requests to %s failed: %v\n%s", p.name, err, out)
	}

	return must(strconv.ParseFloat(result[2], 64)), (after - before) * 1e6 / must(strconv.ParseFloat(result[1], 64))
}

const (
	nginxCommand = "nginx -e stderr -p @DIR -c conf"
	edgeCommand  = "@SELF edge @HTTP @TLS @POD "
)

// BenchmarkProxyCPU compares the edge with other proxies, each with two threads. An iteration
// loads one after the other, and the table has the medians. Only edge+log writes an access log.
func BenchmarkProxyCPU(b *testing.B) {
	backend := startProcess(b, "backend", nginxCommand, process{})
	proxies := []process{
		startProcess(b, "haproxy", "haproxy -f conf", backend),
		startProcess(b, "nginx", nginxCommand, backend),
		startProcess(b, "caddy", "caddy run --adapter caddyfile --config conf", backend),
		startProcess(b, "bare", "@SELF bare @HTTP @TLS @POD", backend),
		startProcess(b, "edge", edgeCommand+"1", backend),
		startProcess(b, "edge+log", edgeCommand+"1 access.log", backend),
	}
	median := func(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
	for _, scheme := range []string{"http", "https"} {
		b.Run(scheme, func(b *testing.B) {
			rates := map[string][]float64{}
			costs := map[string][]float64{}
			for b.Loop() {
				for _, p := range proxies {
					rate, cost := p.load(b, scheme)
					rates[p.name] = append(rates[p.name], rate)
					costs[p.name] = append(costs[p.name], cost)
				}
			}

			haproxy := median(costs["haproxy"])
			for _, p := range proxies {
				_, memory := p.measure()
				cost := median(costs[p.name])
				b.Logf("%-8s %7.0f requests/s %6.1f µs CPU/request %4.1f × haproxy %4.0f MB",
					p.name, median(rates[p.name]), cost, cost/haproxy, memory)
			}

			edge := median(costs["edge+log"])
			b.ReportMetric(edge*1000, "ns/op")

			if edge > 4*haproxy || edge >= median(costs["caddy"]) {
				b.Error("the edge must use at most 4 times the CPU time of haproxy, and less than Caddy")
			}
		})
	}
}

// BenchmarkProxyMemory measures the edge with one route, with 1,000, and with 10,000 TLS
// connections that are idle after one request.
func BenchmarkProxyMemory(b *testing.B) {
	backend := startProcess(b, "backend", nginxCommand, process{})
	report := func(p process, unit string) {
		_, memory := p.measure()
		b.ReportMetric(memory, unit)
	}
	report(startProcess(b, "edge", edgeCommand+"1", backend), "MB-idle")
	edge := startProcess(b, "edge", edgeCommand+"1000", backend)
	report(edge, "MB-1000-routes")

	for i := range 10_000 {
		host := fmt.Sprintf("r%d.test", i%1000)
		c := tls.Client(dialFrom(1+i%200, "127.0.0.1:"+edge.ports["https"]), &tls.Config{
			ServerName:         host,
			InsecureSkipVerify: true,
		})
		defer c.Close()
		fmt.Fprintf(c, "GET / HTTP/1.1\r\nHost: %s\r\n\r\n", host)

		if got := flatten(http.ReadResponse(bufio.NewReader(c), nil)); got.Get("Status") != "200" {
			b.Fatalf("connection %d: %v", i, got)
		}
	}

	report(edge, "MB-10000-connections")
	b.ReportMetric(0, "ns/op")
}
