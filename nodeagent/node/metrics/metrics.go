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
	// Pods returns the pods of the node. Nil until the agent is created.
	Pods  func() map[string]pod.View
	Lease func() (time.Duration, bool)

	programmed prometheus.Histogram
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

// Register registers the metrics.
func (m *Node) Register(reg prometheus.Registerer) {
	m.programmed = prometheus.NewHistogram(prometheus.HistogramOpts{
		Name:    "clusterd_node_services_programmed_seconds",
		Buckets: []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5},
		Help:    "Time to program a change of services or their endpoints in the kernel.",
	})
	reg.MustRegister(m.programmed, m)
}

// ObserveProgrammed records how long it took to program a change of services.
func (m *Node) ObserveProgrammed(took time.Duration) { m.programmed.Observe(took.Seconds()) }

// Describe implements prometheus.Collector.
func (m *Node) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{podsDesc, runningDesc, restartsDesc, oomKillsDesc, leaseDesc} {
		ch <- d
	}

	describeContainers(ch)
}

// Collect implements prometheus.Collector.
func (m *Node) Collect(ch chan<- prometheus.Metric) {
	if m.Pods == nil {
		return
	}

	send := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	pods := m.Pods()
	named := selectNamed(pods)
	m.collectContainers(ch, named)
	m.collectVolumes(ch)

	for _, p := range named {
		for name, c := range p.Containers {
			if c.OOMKills > 0 {
				ch <- prometheus.MustNewConstMetric(
					oomKillsDesc, prometheus.CounterValue, float64(c.OOMKills), p.Ref.Namespace, p.Ref.Name, name,
				)
			}
		}
	}

	phases := map[string]int{}
	running := 0
	restarts := 0
	for _, p := range pods {
		phases[string(p.Phase)]++
		for _, c := range p.Containers {
			restarts += c.Attempt
			if c.Running {
				running++
			}
		}
	}

	for phase, n := range phases {
		send(podsDesc, float64(n), phase)
	}

	send(runningDesc, float64(running))
	send(restartsDesc, float64(restarts))

	if left, ok := m.Lease(); ok {
		send(leaseDesc, max(left.Seconds(), 0))
	}
}
