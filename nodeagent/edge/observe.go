//go:build linux

package edge

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// metrics has no label whose values a client can choose.
type metrics struct {
	requests, errors, retries, bytes *prometheus.CounterVec
	duration                         *prometheus.HistogramVec
	connections                      prometheus.Gauge
	refused, shed, droppedLines      prometheus.Counter
	unbuffered                       prometheus.Counter
}

func newMetrics(registerer prometheus.Registerer) *metrics {
	factory := promauto.With(registerer)
	perRoute := func(name, help string, labels ...string) *prometheus.CounterVec {
		return factory.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help},
			append([]string{"namespace", "route"}, labels...))
	}

	return &metrics{
		requests: perRoute("clusterd_edge_requests_total", "Requests, by service and status code.", "service", "code"),
		errors: perRoute("clusterd_edge_errors_total",
			"Requests that the edge refused or could not complete.", "reason"),
		retries: perRoute("clusterd_edge_retries_total", "Retries of requests."),
		bytes:   perRoute("clusterd_edge_response_bytes_total", "Bytes of response bodies."),
		duration: factory.NewHistogramVec(prometheus.HistogramOpts{
			Name: "clusterd_edge_request_duration_seconds",
			Help: "Time until a response is complete, without websockets.",
		}, []string{"namespace", "route"}),
		connections: factory.NewGauge(prometheus.GaugeOpts{
			Name: "clusterd_edge_connections",
			Help: "Open connections of clients.",
		}),
		refused: factory.NewCounter(prometheus.CounterOpts{
			Name: "clusterd_edge_connections_refused_total",
			Help: "Connections that were closed because the client or the edge had too many.",
		}),
		shed: factory.NewCounter(prometheus.CounterOpts{
			Name: "clusterd_edge_connections_shed_total",
			Help: "Open connections that were closed because the edge ran out of memory or connections.",
		}),
		unbuffered: factory.NewCounter(prometheus.CounterOpts{
			Name: "clusterd_edge_buffer_full_total",
			Help: "Bodies that were streamed or refused because there was no room to buffer them.",
		}),
		droppedLines: factory.NewCounter(prometheus.CounterOpts{
			Name: "clusterd_edge_access_log_dropped_total",
			Help: "Lines that could not be written to the access log.",
		}),
	}
}

func (m *metrics) add(entry *logEntry, isUpgrade bool) {
	m.requests.WithLabelValues(entry.Namespace, entry.Route, entry.Service, formatCode(entry.Status)).Inc()
	m.bytes.WithLabelValues(entry.Namespace, entry.Route).Add(float64(entry.Bytes))

	if !isUpgrade {
		m.duration.WithLabelValues(entry.Namespace, entry.Route).Observe(entry.Seconds)
	}

	if entry.Reason != "" {
		m.errors.WithLabelValues(entry.Namespace, entry.Route, entry.Reason).Inc()
	}

	if entry.Retries > 0 {
		m.retries.WithLabelValues(entry.Namespace, entry.Route).Add(float64(entry.Retries))
	}
}

// formatCode returns the label of a status. Unregistered ones share a label such as 5xx. Otherwise a pod
// could create 800 series for each of its services.
func formatCode(status int) string {
	if http.StatusText(status) == "" && status != statusClientClosed {
		return strconv.Itoa(status/100) + "xx"
	}

	return strconv.Itoa(status)
}

func (m *metrics) removeRoute(route objectName) {
	for _, vec := range []*prometheus.MetricVec{
		m.requests.MetricVec, m.errors.MetricVec, m.retries.MetricVec, m.bytes.MetricVec, m.duration.MetricVec,
	} {
		vec.DeletePartialMatch(prometheus.Labels{"namespace": route.namespace, "route": route.name})
	}
}

// logEntry is a line of the access log. It omits the query, which often contains tokens.
type logEntry struct {
	Time      time.Time  `json:"time"`
	RequestID string     `json:"request_id"`
	Client    netip.Addr `json:"client"`
	Protocol  string     `json:"protocol"`
	Method    string     `json:"method"`
	Scheme    string     `json:"scheme"`
	Host      string     `json:"host"`
	Path      string     `json:"path"`
	Status    int        `json:"status"`
	GRPC      string     `json:"grpc_status,omitempty"`
	Bytes     int64      `json:"bytes"`
	Seconds   float64    `json:"seconds"`
	Namespace string     `json:"namespace,omitempty"`
	Route     string     `json:"route,omitempty"`
	Rule      string     `json:"rule,omitempty"`
	Service   string     `json:"service,omitempty"`
	Pod       string     `json:"pod,omitempty"`
	Retries   int        `json:"retries,omitempty"`
	Reason    string     `json:"reason,omitempty"`
	Error     string     `json:"error,omitempty"`
	UserAgent string     `json:"user_agent,omitempty"`
}

// observe records a request that has ended.
func (p *Proxy) observe(w *response, req *request, sent delivery, failed *failure) {
	// Clients choose these texts, and could fill the log with a few requests. parseHost has limited the host already.
	clip := func(s string) string { return s[:min(len(s), 1024)] }

	entry := &logEntry{
		Client:   req.client,
		Protocol: req.in.Proto,
		Method:   clip(req.in.Method),
		Scheme:   req.scheme,
		Host:     req.host,
		Status:   w.status,
		Bytes:    w.bytes,
		Seconds:  float64(time.Since(req.start).Microseconds()) / 1e6,
		Retries:  sent.retries,
	}
	if w.match.route != nil {
		entry.Namespace = w.match.route.namespace
		entry.Route = w.match.route.name
	}

	if w.match.rule != nil {
		entry.Rule = w.match.rule.key
	}

	if sent.backend != nil {
		entry.Service = sent.backend.service.name
	}

	if sent.pod != nil {
		entry.Pod = sent.pod.Name
	}

	if failed != nil {
		entry.Reason = failed.reason
	}

	if entry.Reason == errOverloaded.reason {
		p.hasRefused.Store(true)
	}

	if cause := cmp.Or(api.Deref(failed).cause, req.bufferErr, w.pageErr); cause != nil {
		entry.Error = clip(cause.Error())
	}

	// A request that outlives its route must not create the route's series again.
	if w.match.route == nil || p.table.Load().routes[w.match.route.objectName] != nil {
		p.metrics.add(entry, req.isUpgrade)
	}

	if w.match.route != nil {
		// The edge gives these answers to every scanner, too. A visitor who follows the redirect counts then.
		isRedirected := req.scheme == "http" && w.match.route.source.Effective.HTTP == api.HTTPRedirect
		isChallenge := strings.HasPrefix(req.in.URL.Path, challengePath)

		target := series.Target{
			Namespace: entry.Namespace,
			Route:     entry.Route,
			Service:   entry.Service,
			Born:      w.match.route.source.Meta.CreatedAt.UnixMilli(),
			IsNoVisit: isRedirected || isChallenge || failed == errPaused,
		}
		if sent.backend != nil {
			target.App = sent.backend.appName()
		}

		// A response that breaks off has already sent a status such as 200, so the status of the failure comes first.
		status := cmp.Or(api.Deref(failed).status, w.status)

		// The last argument keeps websockets out of the latencies, because they last as long as their connection.
		p.traffic.Add(target, status, entry.Seconds, w.status != http.StatusSwitchingProtocols)
		p.recordResponse(w, sent, failed)
	}

	if req.table.hasAccessLog && p.config.AccessLog != nil {
		entry.Time = req.start.UTC()
		entry.GRPC = clip(sent.grpcStatus)
		entry.Path = clip(req.in.URL.EscapedPath())
		entry.RequestID = clip(req.id[0])
		entry.UserAgent = clip(req.in.UserAgent())
		p.accessLog.add(entry)
	}
}

// TakeTraffic returns the requests of each route and app since the previous call, for the plots of the console.
func (p *Proxy) TakeTraffic() series.Counts { return p.traffic.Take() }

const (
	logInterval   = 50 * time.Millisecond
	maxLogBacklog = 4 << 20
	// logBatch is how many entries are encoded at once. That takes half the time of encoding each one between
	// the system calls of its request.
	logBatch = 64
)

// accessLog writes lines in batches, so that no request waits for a disk.
type accessLog struct {
	out     io.Writer
	log     hclog.Logger
	dropped prometheus.Counter
	added   wait.Signal

	mu      sync.Mutex
	entries []logEntry // not yet encoded
	backlog []byte
}

func newAccessLog(config Config, dropped prometheus.Counter) *accessLog {
	return &accessLog{out: config.AccessLog, log: config.Log, dropped: dropped, added: wait.NewSignal()}
}

// add queues one line.
func (l *accessLog) add(entry *logEntry) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.entries = append(l.entries, *entry)

	// The first entry wakes run, which waits logInterval for more and so needs no further signal.
	switch len(l.entries) {
	case 1:
		l.added.Notify()
	case logBatch:
		l.encodeLocked()
	}
}

// encodeLocked moves the entries to the backlog, or drops them if it is full.
func (l *accessLog) encodeLocked() {
	lines := bytes.NewBuffer(l.backlog)
	encoder := json.NewEncoder(lines)

	for i := range l.entries {
		if lines.Len() < maxLogBacklog {
			_ = encoder.Encode(&l.entries[i]) // all its fields can be encoded
		} else {
			l.dropped.Inc()
		}
	}

	l.backlog = lines.Bytes()
	l.entries = slices.Delete(l.entries, 0, len(l.entries))
}

// run writes the backlog until ctx ends, and then flushes it.
func (l *accessLog) run(ctx context.Context) {
	var batch []byte
	wasFailing := false

	for isLast := false; !isLast; {
		select {
		case <-l.added:
			time.Sleep(logInterval)
		case <-ctx.Done():
			isLast = true
		}

		batch = l.takeBacklog(batch)
		if len(batch) == 0 {
			continue
		}

		n, err := l.out.Write(batch)
		l.dropped.Add(float64(bytes.Count(batch[n:], []byte("\n"))))

		if err != nil && !wasFailing {
			l.log.Error("access log write failed", "error", err)
		}

		wasFailing = err != nil
	}
}

// takeBacklog returns the queued lines. The next ones reuse the memory of spare.
func (l *accessLog) takeBacklog(spare []byte) []byte {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.encodeLocked()

	lines := l.backlog
	l.backlog = spare[:0]

	return lines
}
