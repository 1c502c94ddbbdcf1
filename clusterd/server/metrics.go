package server

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// metrics has the Prometheus metrics of a server. Only the leader reports those of pods,
// rollouts and nodes, so that sums over all servers are correct.
type metrics struct {
	stats func(context.Context) apiserver.Stats // nil until the API server is open

	requests   *prometheus.HistogramVec
	scheduling prometheus.Histogram
	startup    prometheus.Histogram
	rollouts   *prometheus.HistogramVec
	pending    *prometheus.GaugeVec
	nodes      *prometheus.GaugeVec
}

// Histogram buckets in seconds, for requests and for operations that may take minutes.
var (
	fastBuckets = []float64{.001, .0025, .005, .01, .02, .05, .1, .2, .5, 1, 2, 5, 10}
	slowBuckets = []float64{.1, .2, .5, 1, 2, 5, 10, 20, 60, 120, 300, 600, 1800, 3600}
)

func newMetrics(reg prometheus.Registerer) *metrics {
	m := &metrics{
		requests: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "clusterd_api_request_seconds",
			Buckets: fastBuckets,
			Help: "Duration of API requests, by verb, kind and class of the status code. " +
				"Excludes watches and other streams.",
		}, []string{"verb", "kind", "class"}),
		scheduling: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "clusterd_pod_scheduling_seconds",
			Buckets: slowBuckets,
			Help:    "Time from the creation of a pod until it has a node. Only on the leader.",
		}),
		startup: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "clusterd_pod_startup_seconds",
			Buckets: slowBuckets,
			Help:    "Time from the creation of a pod until it is ready for the first time. Only on the leader.",
		}),
		rollouts: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "clusterd_rollout_seconds",
			Buckets: slowBuckets,
			Help:    "Duration of rollouts, by outcome. Only on the leader.",
		}, []string{"outcome"}),
		pending: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "clusterd_pods_pending",
			Help: "Pods that are not running yet, by reason. Only on the leader.",
		}, []string{"reason"}),
		nodes: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "clusterd_nodes",
			Help: "Nodes by health verdict. Only on the leader.",
		}, []string{"verdict"}),
	}

	reg.MustRegister(m.requests, m.scheduling, m.startup, m.rollouts, m.pending, m.nodes, statsCollector{m})

	return m
}

// ObserveRequest implements apiserver.Meter.
func (m *metrics) ObserveRequest(verb, kind string, code int, took time.Duration) {
	m.requests.WithLabelValues(verb, kind, fmt.Sprintf("%dxx", code/100)).Observe(took.Seconds())
}

// observeCluster updates the metrics of pods, rollouts and nodes while this server is the leader.
func (m *metrics) observeCluster(ctx context.Context, cache *reconcile.Cache) error {
	pending := newLabelCounter(m.pending)
	nodes := newLabelCounter(m.nodes)
	timer := newPodTimer(m, time.Now())

	defer m.pending.Reset() // after the callbacks have ended
	defer m.nodes.Reset()

	stop := cache.Subscribe(func(_ *reconcile.Snapshot, changes reconcile.Changes) {
		for was, is := range reconcile.Changed(changes, api.Pods) {
			pending.move(getPendingReason(was), getPendingReason(is))
			timer.observe(was, is)
		}

		for was, is := range reconcile.Changed(changes, api.Apps) {
			m.observeRollout(was, is)
		}

		for was, is := range reconcile.Changed(changes, api.Nodes) {
			nodes.move(getVerdict(was), getVerdict(is))
		}
	})
	defer stop()

	<-ctx.Done()

	return nil
}

// podTimer measures how long new pods take until they have a node and until they are ready.
type podTimer struct {
	metrics *metrics
	since   time.Time       // pods created earlier are only measured if they have no node yet
	placed  map[string]bool // whether a pod has a node, by UID, for pods that are not ready yet
}

func newPodTimer(m *metrics, since time.Time) podTimer {
	return podTimer{metrics: m, since: since, placed: map[string]bool{}}
}

// observe records the durations that have ended with a change of a pod. A pod is tracked while it has an entry in
// t.placed:
//  1. A pod that is new or has no node gets the entry false.
//  2. When it has a node, its scheduling time is recorded, and the entry becomes true.
//  3. When it is ready, its startup time is recorded, and the entry is removed.
//
// One call can take several steps: most pods are created with a node. A pod that ends or is deleted loses its entry.
func (t podTimer) observe(was, is *api.Pod) {
	if was != nil && (is == nil || is.Meta.UID != was.Meta.UID) {
		delete(t.placed, was.Meta.UID)
	}

	if is == nil {
		return
	}

	// A new leader sees all existing pods as added. It skips those with a node, which its predecessor has measured.
	uid := is.Meta.UID
	wasPlaced, isTracked := t.placed[uid]
	isNew := (was == nil || was.Meta.UID != uid) && !is.Meta.CreatedAt.Before(t.since)
	if !isTracked && (isNew || is.Spec.Node == "") {
		isTracked = true
		t.placed[uid] = false
	}

	switch {
	case is.Status.Phase.HasEnded():
		delete(t.placed, uid)
		return
	case !isTracked || is.Spec.Node == "":
		return
	}

	if !wasPlaced {
		// The last write of a pod's spec is the one that has set its node.
		t.metrics.scheduling.Observe(is.Meta.WrittenAt.Sub(is.Meta.CreatedAt).Seconds())
		t.placed[uid] = true
	}

	if is.Status.Ready {
		t.metrics.startup.Observe(is.Status.ReadyAt.Sub(is.Meta.CreatedAt).Seconds())
		delete(t.placed, uid)
	}
}

// observeRollout records the duration of a rollout that has ended with a change of its app.
func (m *metrics) observeRollout(was, is *api.App) {
	if was == nil || is == nil {
		return
	}

	rollout := is.Status.Rollout
	hasJustEnded := rollout.Phase.Terminal() && !was.Status.Rollout.Phase.Terminal()

	if hasJustEnded && !rollout.EndedAt.IsZero() {
		m.rollouts.WithLabelValues(string(rollout.Phase)).Observe(rollout.EndedAt.Sub(rollout.StartedAt).Seconds())
	}
}

// getPendingReason returns why a pod is not running yet; empty for other pods and for nil.
func getPendingReason(p *api.Pod) string {
	if p == nil || p.Meta.IsDeleting() {
		return ""
	}

	switch p.Status.Phase {
	case "", api.PhasePending, api.PhaseStarting:
	default:
		return ""
	}

	if p.Status.Reason != "" {
		return string(p.Status.Reason)
	}

	if p.Spec.Node == "" {
		return "unplaced"
	}

	return "starting"
}

// getVerdict returns the health verdict of a node; empty for nil.
func getVerdict(n *api.Node) string {
	if n == nil {
		return ""
	}

	return string(cmp.Or(n.Status.Health.Verdict, api.VerdictJoining))
}

// labelCounter counts objects by a label and updates a gauge. Objects with an empty label are not
// counted.
type labelCounter struct {
	gauge  *prometheus.GaugeVec
	counts map[string]int
}

func newLabelCounter(g *prometheus.GaugeVec) *labelCounter {
	return &labelCounter{gauge: g, counts: map[string]int{}}
}

// move records that the label of an object has changed.
func (c *labelCounter) move(from, to string) {
	if from == to {
		return
	}

	if from != "" {
		c.counts[from]--
		if c.counts[from] == 0 { // remove labels that are no longer used
			delete(c.counts, from)
			c.gauge.DeleteLabelValues(from)
		} else {
			c.gauge.WithLabelValues(from).Set(float64(c.counts[from]))
		}
	}

	if to != "" {
		c.counts[to]++
		c.gauge.WithLabelValues(to).Set(float64(c.counts[to]))
	}
}

// statsCollector collects the metrics of the API server and its store on each scrape.
type statsCollector struct{ *metrics }

func newDesc(name, help string) *prometheus.Desc { return prometheus.NewDesc(name, help, nil, nil) }

var (
	leaderDesc  = newDesc("clusterd_leader", "1 if this server is the leader.")
	passiveDesc = newDesc("clusterd_passive", "1 if the cluster was restored, and has not been activated.")
	levelDesc   = newDesc("clusterd_level", "Level of the stored format that all servers support.")
	watchesDesc = newDesc("clusterd_watches", "Open watches on this server.")
	slotsDesc   = newDesc("clusterd_api_slots_in_use",
		"Slots of flow control that requests in progress use: one each, and one more for every 250 objects of a list.")
	waitingDesc = newDesc("clusterd_api_requests_waiting", "Requests that wait for a slot.")
	refusedDesc = newDesc("clusterd_api_requests_refused_total",
		"Requests that flow control answered with 429, because their client had too many open or waiting, "+
			"or they waited too long.")
	commitsDesc  = newDesc("clusterd_store_transactions_total", "Committed transactions of this server.")
	conflictDesc = newDesc("clusterd_store_conflicts_total",
		"Transactions of this server that conflicted with another write. The server retries them.")
	revisionDesc = newDesc("clusterd_cache_revision",
		"Revision of the store up to which the cache of this server is complete.")
	behindDesc = newDesc("clusterd_cache_revisions_behind",
		"How many revisions the cache is behind the store. Absent while the store does not answer.")
	reachedDesc = newDesc("clusterd_store_up", "1 if the store answers, which needs a majority of the servers.")
	sizeDesc    = newDesc("clusterd_store_bytes", "Size of this server's store in bytes.")
	inUseDesc   = newDesc("clusterd_store_in_use_bytes", "Size of the data in this server's store in bytes.")
	quotaDesc   = newDesc("clusterd_store_quota_bytes", "Size in bytes at which the store accepts only deletes.")
)

// Describe implements prometheus.Collector.
func (statsCollector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		leaderDesc, levelDesc, watchesDesc, slotsDesc, waitingDesc, refusedDesc, commitsDesc, conflictDesc,
		revisionDesc, behindDesc, reachedDesc, sizeDesc, inUseDesc, quotaDesc, passiveDesc,
	} {
		ch <- d
	}
}

// storeTimeout is how long a scrape waits for the store.
const storeTimeout = time.Second

// Collect implements prometheus.Collector.
func (s statsCollector) Collect(ch chan<- prometheus.Metric) {
	if s.stats == nil {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), storeTimeout)
	defer cancel()

	stats := s.stats(ctx)

	gauge := func(d *prometheus.Desc, n int64) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(n))
	}
	counter := func(d *prometheus.Desc, n int64) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(n))
	}

	gauge(leaderDesc, oneIf(stats.IsLeader))
	gauge(passiveDesc, oneIf(stats.IsPassive))
	gauge(levelDesc, int64(stats.Level))
	gauge(watchesDesc, int64(stats.Watches))
	gauge(slotsDesc, int64(stats.Requests.InUse))
	gauge(waitingDesc, int64(stats.Requests.Queued))
	counter(refusedDesc, stats.Requests.Rejected)
	counter(commitsDesc, stats.Transactions)
	counter(conflictDesc, stats.Conflicts)
	gauge(revisionDesc, stats.Revision)
	gauge(reachedDesc, oneIf(stats.Behind >= 0)) // Behind is -1 while the store does not answer

	if stats.Behind >= 0 {
		gauge(behindDesc, stats.Behind)
	}

	if stats.StoreQuota > 0 { // a store without a quota reports no sizes
		gauge(sizeDesc, stats.StoreSize)
		gauge(inUseDesc, stats.StoreInUse)
		gauge(quotaDesc, stats.StoreQuota)
	}
}

func oneIf(condition bool) int64 {
	if condition {
		return 1
	}

	return 0
}
