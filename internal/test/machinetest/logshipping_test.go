//go:build linux && long

package machinetest

import (
	"bufio"
	"compress/gzip"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	otlp "go.opentelemetry.io/proto/otlp/logs/v1"
	"google.golang.org/protobuf/proto"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/installed"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// logShippingConfig has the module logs, and each kind of workload with a name that looks like that of a pod.
const logShippingConfig = `
module "logs" {
  source = %q
  to     = { %s = %q }
  allow  = { host_paths = [local.logs, local.audit] }
  mounts = { "/var/log/pods" = { host = local.logs, read_only = true } }

  audit_nodes     = { arch = "amd64|arm64" }
  audit_directory = local.audit
}

locals {
  audit = "/var/lib/clusterd/dev/shipping/s1/audit"
  logs  = "/var/lib/clusterd/dev/shipping/w1/logs"
  hello = ["sh", "-c", "echo hello; printf 'long%%40000s\\n' line; exec sleep 1d"]
}

resource "clusterd_app" "web" {
  name    = "web-server-2"
  image   = "nginx:1.0"
  command = local.hello
}

resource "clusterd_app" "db" {
  name     = "db-17"
  image    = "nginx:1.0"
  command  = local.hello
  stateful = {}
}

resource "clusterd_job" "migrate" {
  name    = "migrate-2"
  image   = "nginx:1.0"
  command = ["echo", "hello"]
}

resource "clusterd_job" "report" {
  name     = "report-2"
  image    = "nginx:1.0"
  command  = ["echo", "hello"]
  schedule = "* * * * *"
}
`

// logShippingTest has a cluster with the module logs, and is the store of its collector.
type logShippingTest struct {
	*cluster

	isDown   atomic.Bool
	received sync.Map // has each line as "NAMESPACE/APP/CONTAINER TEXT", without spaces at the end
	wanted   []string
}

// TestLogShipping runs the module logs with the real OpenTelemetry collector. No outage of the store may lose a line.
func TestLogShipping(t *testing.T) {
	program := installed.Find(t, ".cache/otelcol", "otelcol")

	// The server and the node of a development cluster share their files.
	settings := filepath.Join(t.TempDir(), "server.hcl")
	failOn(t, os.WriteFile(settings, []byte(`audit_log = "/var/lib/clusterd/dev/shipping/s1/audit/audit.log"`), 0o644))
	t.Setenv("CLUSTERD_DEV_SERVER_CONFIG", settings)

	l := &logShippingTest{cluster: startClusterWith(t, "shipping", 1, 1)}
	l.loadImages(t, "nginx-1.0")
	l.loadProgram(t, "otel/opentelemetry-collector-contrib:0.146.0", program)

	store := l.listen(t)
	server := &http.Server{Handler: l}
	t.Cleanup(func() { _ = server.Close() })

	go func() { _ = server.Serve(store) }()

	source := testkit.Path("examples/modules/logs")
	m := l.terraform(t, fmt.Sprintf(logShippingConfig, source, "otlp", "http://"+store.Addr().String()))
	m.apply(t)

	t.Run("names and long lines", func(t *testing.T) {
		l.wanted = []string{fmt.Sprintf("default/db-17/main long%40000s", "line")}
		for _, name := range []string{"web-server-2", "db-17", "migrate-2", "report-2"} {
			l.wanted = append(l.wanted, "default/"+name+"/main hello")
		}

		l.waitForLines(t)
	})

	t.Run("audit log", func(t *testing.T) {
		l.must(t, "exec", "app/db-17", "--", "true")
		l.waitForLineWith(t, "/clusterd-audit/ {", `"verb":"exec"`, `"command":"true"`)
	})

	t.Run("collector is replaced after a rotation", func(t *testing.T) {
		l.isDown.Store(true)
		l.printLines(t, "replaced", 12_000)

		previous := l.findCollector(t)
		l.must(t, "restart", "--namespace", "logs", "app/collector")
		l.waitForNextCollector(t, previous)
		l.waitForLines(t)
	})

	t.Run("long outage", l.testLongOutage)

	t.Run("syslog", func(t *testing.T) {
		listener := l.listen(t)
		go l.serveSyslog(listener)

		m.write(t, fmt.Sprintf(logShippingConfig, source, "syslog", "tcp://"+listener.Addr().String()))
		m.apply(t)

		l.wanted = []string{"db-17 main - - hello"}
		l.waitForLines(t)
		l.waitForLineWith(t, "clusterd-audit - - - {", `"command":"true"`)
	})
}

// testLongOutage kills the collector with a short and with a full queue, and rotates files that it has not read.
func (l *logShippingTest) testLongOutage(t *testing.T) {
	kill := func() {
		previous := l.findCollector(t)
		if previous.PID == 0 {
			t.Fatal("the collector does not run")
		}

		signal(t, previous.PID, syscall.SIGKILL)
		l.waitForNextCollector(t, previous)
	}

	l.isDown.Store(true)
	l.printLines(t, "few", 30)
	l.waitForMetric(t, "otelcol_exporter_queue_size", 30_000)
	kill()

	l.printLines(t, "queued", 19_000)
	l.printLines(t, "overflowing", 19_000)
	l.waitForMetric(t, "otelcol_exporter_enqueue_failed_log_records", 1)
	l.printLines(t, "unread", 19_000)
	kill()

	before := l.findCollector(t)

	time.Sleep(5*time.Minute + 15*time.Second) // by default, the receiver and the exporter give up after 5 minutes

	l.waitForLines(t)

	if after := l.findCollector(t); after.PID != before.PID {
		t.Errorf("the collector has ended by itself: %+v", after)
	}
}

// printLines prints lines of 1,000 bytes in a new job.
func (l *logShippingTest) printLines(t *testing.T, job string, count int) {
	t.Helper()

	script := fmt.Sprintf(`BEGIN { for (i = 0; i < %d; i++) printf "%%-1000s\n", i }`, count)
	l.terraform(t, fmt.Sprintf(`
resource "clusterd_job" "print" {
  name    = %q
  image   = "nginx:1.0"
  command = ["awk", %q]
}
`, job, script)).apply(t)

	for i := range count {
		l.wanted = append(l.wanted, fmt.Sprintf("default/%s/main %d", job, i))
	}
}

// waitForLines ends the outage, and waits until the store has all wanted lines.
func (l *logShippingTest) waitForLines(t *testing.T) {
	t.Helper()

	l.isDown.Store(false)

	missing := l.wanted
	l.wanted = nil

	testkit.EventuallyNoError(t, "the store has all lines", func() error {
		for ; len(missing) > 0; missing = missing[1:] {
			if _, ok := l.received.Load(missing[0]); !ok {
				return fmt.Errorf("it lacks %.80q", missing[0])
			}
		}

		return nil
	})
}

// waitForLineWith waits until the store has a line with all of these texts.
func (l *logShippingTest) waitForLineWith(t *testing.T, texts ...string) {
	t.Helper()

	testkit.Eventually(t, fmt.Sprint("the store has a line with ", texts), func() bool {
		for line := range l.received.Range {
			if !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(line.(string), text) }) {
				return true
			}
		}

		return false
	})
}

// findCollector returns the container of the collector, or the zero value if it is not ready.
func (l *logShippingTest) findCollector(t *testing.T) api.ContainerStatus {
	for _, pod := range getIn(t, l.cluster, api.Pods, "logs") {
		if pod.Status.Ready && pod.Spec.App == "collector" {
			return pod.Status.Containers[api.MainContainer]
		}
	}

	return api.ContainerStatus{}
}

func (l *logShippingTest) waitForNextCollector(t *testing.T, previous api.ContainerStatus) {
	t.Helper()

	testkit.Eventually(t, "the next collector runs", func() bool {
		pid := l.findCollector(t).PID
		return pid != 0 && pid != previous.PID
	})
}

func (l *logShippingTest) waitForMetric(t *testing.T, name string, minimum float64) {
	t.Helper()

	sample := regexp.MustCompile(`(?m)^` + name + `\{.*\} (\S+)$`)

	testkit.EventuallyNoError(t, fmt.Sprint(name, " reaches ", minimum), func() error {
		out := l.try("exec", "--namespace", "logs", "app/collector", "--",
			"sh", "-c", "wget -qO- http://$CLUSTERD_POD_IP:8888/metrics")

		for _, match := range sample.FindAllStringSubmatch(out, -1) {
			if value, _ := strconv.ParseFloat(match[1], 64); value >= minimum {
				return nil
			}
		}

		return fmt.Errorf("got\n%s", out)
	})
}

func (l *logShippingTest) listen(t *testing.T) net.Listener {
	listener, err := net.Listen("tcp", net.JoinHostPort(findOwnAddress(t, l.serverAddress(t, "s1")), "0"))
	failOn(t, err)
	t.Cleanup(func() { _ = listener.Close() })

	return listener
}

// ServeHTTP receives lines by OTLP.
func (l *logShippingTest) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := gzip.NewReader(r.Body)
	if err != nil || l.isDown.Load() {
		panic(http.ErrAbortHandler)
	}

	var logs otlp.LogsData
	if encoded, err := io.ReadAll(body); err != nil || proto.Unmarshal(encoded, &logs) != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}

	for _, group := range logs.GetResourceLogs() {
		labels := map[string]string{}
		for _, attribute := range group.GetResource().GetAttributes() {
			labels[attribute.GetKey()] = attribute.GetValue().GetStringValue()
		}

		owner := labels["k8s.namespace.name"] + "/" + labels["service.name"] + "/" + labels["k8s.container.name"]

		for _, scope := range group.GetScopeLogs() {
			for _, record := range scope.GetLogRecords() {
				l.received.Store(owner+" "+strings.TrimRight(record.GetBody().GetStringValue(), " "), true)
			}
		}
	}
}

// serveSyslog receives lines in the format of RFC 5424, and keeps what follows the hostname.
func (l *logShippingTest) serveSyslog(listener net.Listener) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}

		go func() {
			defer conn.Close()

			for lines := bufio.NewScanner(conn); lines.Scan(); {
				fields := strings.SplitN(lines.Text(), " ", 4)
				l.received.Store(fields[len(fields)-1], true)
			}
		}()
	}
}
