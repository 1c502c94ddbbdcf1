//go:build linux

// Package metrics has the Prometheus metrics of a node: its own, and those of its containers
// under the names of cAdvisor, which published dashboards and alerts use.
package metrics

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
)

// Node collects the metrics of a node, besides those of every program. Servers request them
// through the tunnel.
type Node struct {
	Name string
	// Usage returns the usage of a running container.
	Usage func(ctx context.Context, id string) (runtime.Usage, error)
	// Volumes returns the usage of mounted volumes.
	Volumes func() []volume.Usage
	// Capacity is what the machine has.
	Capacity api.Resources
	// Pods returns the pods of the node.
	Pods func() map[string]pod.View
	// Lease returns how long the run lease remains valid, and false if no pod needs it.
	Lease func() (time.Duration, bool)
}

var (
	podsDesc     = prometheus.NewDesc("clusterd_node_pods", "Pods of the node, by phase.", []string{"phase"}, nil)
	runningDesc  = prometheus.NewDesc("clusterd_node_containers_running", "Running containers.", nil, nil)
	restartsDesc = prometheus.NewDesc(
		"clusterd_node_container_restarts", "Restarts of the containers of the node's current pods.", nil, nil,
	)
	oomKillsDesc = prometheus.NewDesc(
		"clusterd_node_container_oom_kills_total",
		"Processes of a container that the kernel killed because memory ran out, since the pod started. Absent if there are none.",
		[]string{"namespace", "pod", "container"},
		nil,
	)
	leaseDesc = prometheus.NewDesc(
		"clusterd_node_lease_left_seconds",
		"Time until the node's run lease expires. Stateful pods need it. Absent if no pod needs it.",
		nil,
		nil,
	)
)

// RegisterProgrammed registers the histogram of how long it takes to program a change of services,
// and returns the function that records a duration in it.
func RegisterProgrammed(registry prometheus.Registerer) (observe func(time.Duration)) {
	histogram := prometheus.NewHistogram(prometheus.HistogramOpts{
		Name:    "clusterd_node_services_programmed_seconds",
		Buckets: []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5},
		Help:    "Time to program a change of services or their endpoints in the kernel.",
	})
	registry.MustRegister(histogram)

	return func(took time.Duration) { histogram.Observe(took.Seconds()) }
}

// sink receives the metrics of one scrape.
type sink chan<- prometheus.Metric

func (s sink) sendGauge(desc *prometheus.Desc, value float64, labels ...string) {
	s <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
}

func (s sink) sendCounter(desc *prometheus.Desc, value float64, labels ...string) {
	s <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, value, labels...)
}

// Describe implements prometheus.Collector.
func (m *Node) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{podsDesc, runningDesc, restartsDesc, oomKillsDesc, leaseDesc} {
		ch <- d
	}

	describeContainers(ch)
}

// Collect implements prometheus.Collector.
func (m *Node) Collect(ch chan<- prometheus.Metric) {
	pods := m.Pods()
	named := selectNamed(pods) // an ended pod may share its name with a new one, but labels must be unique

	m.collectMachine(ch)
	m.collectContainers(ch, named)
	m.collectVolumes(ch)
	collectOOMKills(ch, named)
	collectTotals(ch, pods)
}

func (m *Node) collectMachine(out sink) {
	out.sendGauge(machineCPUDesc, float64(m.Capacity.CPU.Milli())/1000, m.Name)
	out.sendGauge(machineMemoryDesc, float64(m.Capacity.Memory.Bytes()), m.Name)

	if left, ok := m.Lease(); ok {
		out.sendGauge(leaseDesc, max(left.Seconds(), 0))
	}
}

func collectOOMKills(out sink, pods map[api.Ref]pod.View) {
	for ref, p := range pods {
		for name, c := range p.Containers {
			if c.OOMKills > 0 {
				out.sendCounter(oomKillsDesc, float64(c.OOMKills), ref.Namespace, ref.Name, name)
			}
		}
	}
}

// collectTotals sends the numbers of pods, running containers and restarts.
func collectTotals(out sink, pods map[string]pod.View) {
	phases := map[string]int{}
	running := 0
	restarts := 0
	for _, p := range pods {
		phases[string(p.Phase)]++
		for _, c := range p.Containers {
			restarts += c.Attempt // attempts count from 0
			if c.Running {
				running++
			}
		}
	}

	for phase, n := range phases {
		out.sendGauge(podsDesc, float64(n), phase)
	}

	out.sendGauge(runningDesc, float64(running))
	out.sendGauge(restartsDesc, float64(restarts)) // no counter, because it falls when a pod is removed
}
