//go:build linux

package metrics

import (
	"context"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// usageTimeout is how long a scrape waits for the container runtime.
const usageTimeout = 5 * time.Second

// usageMetric is a metric of a running container. It is absent if value returns false.
type usageMetric struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(u runtime.Usage) (float64, bool)
}

// diskMetric is a metric of a container on a disk.
type diskMetric struct {
	desc  *prometheus.Desc
	value func(d runtime.DiskIO) int64
}

// trafficMetric is a metric of a pod's network interface.
type trafficMetric struct {
	desc  *prometheus.Desc
	value func(i runtime.Interface) int64
}

var (
	containerLabels = []string{"namespace", "pod", "container", "image", "node"}
	diskLabels      = slices.Concat(containerLabels, []string{"device"})
	interfaceLabels = slices.Concat(containerLabels, []string{"interface"})

	oomEventsDesc = prometheus.NewDesc(
		"container_oom_events_total",
		"Processes of the container that the kernel killed because memory ran out.",
		containerLabels,
		nil,
	)
	machineCPUDesc    = prometheus.NewDesc("machine_cpu_cores", "CPU cores of the machine.", []string{"node"}, nil)
	machineMemoryDesc = prometheus.NewDesc("machine_memory_bytes", "Memory of the machine.", []string{"node"}, nil)
)

var usageMetrics = []usageMetric{
	newGauge("container_start_time_seconds",
		"Start of the container, as Unix time.",
		func(u runtime.Usage) float64 { return float64(u.StartedAt.UnixMilli()) / 1000 }),
	newCounter("container_cpu_usage_seconds_total",
		"CPU time that the container has used.",
		func(u runtime.Usage) float64 { return u.CPU.Seconds() }),
	newCounter("container_cpu_cfs_periods_total",
		"Periods of the CPU limit in which the container was running.",
		func(u runtime.Usage) float64 { return float64(u.Periods) }),
	newCounter("container_cpu_cfs_throttled_periods_total",
		"Periods in which the container had to wait because of its CPU limit.",
		func(u runtime.Usage) float64 { return float64(u.ThrottledPeriods) }),
	newCounter("container_cpu_cfs_throttled_seconds_total",
		"Time for which the container had to wait because of its CPU limit.",
		func(u runtime.Usage) float64 { return u.Throttled.Seconds() }),
	newGauge("container_spec_cpu_period",
		"Length of a period of the CPU limit in microseconds.",
		func(u runtime.Usage) float64 { return float64(u.CPUPeriod) }),
	newOptional("container_spec_cpu_quota",
		"CPU time per period in microseconds. Absent without a limit.",
		prometheus.GaugeValue,
		func(u runtime.Usage) (float64, bool) { return float64(u.CPUQuota), u.CPUQuota > 0 }),
	newGauge("container_memory_working_set_bytes",
		"Memory without cache that can be freed immediately.",
		func(u runtime.Usage) float64 { return float64(u.Memory) }),
	newGauge("container_memory_usage_bytes",
		"Memory with all cache.",
		func(u runtime.Usage) float64 { return float64(u.MemoryUsage) }),
	newGauge("container_memory_rss",
		"Anonymous memory in bytes.",
		func(u runtime.Usage) float64 { return float64(u.RSS) }),
	newGauge("container_memory_cache",
		"Page cache in bytes.",
		func(u runtime.Usage) float64 { return float64(u.PageCache) }),
	newGauge("container_memory_swap",
		"Swap in bytes.",
		func(u runtime.Usage) float64 { return float64(u.Swap) }),
	newGauge("container_spec_memory_limit_bytes",
		"Memory limit. 0 without a limit.",
		func(u runtime.Usage) float64 { return float64(u.MemoryLimit) }),
}

var diskMetrics = []diskMetric{
	newDisk("container_fs_reads_total",
		"Reads from disks.",
		func(d runtime.DiskIO) int64 { return d.Reads }),
	newDisk("container_fs_writes_total",
		"Writes to disks.",
		func(d runtime.DiskIO) int64 { return d.Writes }),
	newDisk("container_fs_reads_bytes_total",
		"Bytes read from disks.",
		func(d runtime.DiskIO) int64 { return d.ReadBytes }),
	newDisk("container_fs_writes_bytes_total",
		"Bytes written to disks.",
		func(d runtime.DiskIO) int64 { return d.WrittenBytes }),
}

var trafficMetrics = []trafficMetric{
	newTraffic("container_network_receive_bytes_total",
		"Bytes that the pod has received.",
		func(i runtime.Interface) int64 { return i.Received.Bytes }),
	newTraffic("container_network_receive_packets_total",
		"Packets that the pod has received.",
		func(i runtime.Interface) int64 { return i.Received.Packets }),
	newTraffic("container_network_receive_packets_dropped_total",
		"Received packets that were dropped.",
		func(i runtime.Interface) int64 { return i.Received.Dropped }),
	newTraffic("container_network_receive_errors_total",
		"Errors when receiving.",
		func(i runtime.Interface) int64 { return i.Received.Errors }),
	newTraffic("container_network_transmit_bytes_total",
		"Bytes that the pod has sent.",
		func(i runtime.Interface) int64 { return i.Sent.Bytes }),
	newTraffic("container_network_transmit_packets_total",
		"Packets that the pod has sent.",
		func(i runtime.Interface) int64 { return i.Sent.Packets }),
	newTraffic("container_network_transmit_packets_dropped_total",
		"Packets that were dropped instead of sent.",
		func(i runtime.Interface) int64 { return i.Sent.Dropped }),
	newTraffic("container_network_transmit_errors_total",
		"Errors when sending.",
		func(i runtime.Interface) int64 { return i.Sent.Errors }),
}

func newOptional(name, help string, kind prometheus.ValueType, value func(runtime.Usage) (float64, bool)) usageMetric {
	return usageMetric{desc: prometheus.NewDesc(name, help, containerLabels, nil), kind: kind, value: value}
}

func newGauge(name, help string, value func(runtime.Usage) float64) usageMetric {
	return newOptional(name, help, prometheus.GaugeValue, alwaysPresent(value))
}

func newCounter(name, help string, value func(runtime.Usage) float64) usageMetric {
	return newOptional(name, help, prometheus.CounterValue, alwaysPresent(value))
}

func alwaysPresent(value func(runtime.Usage) float64) func(runtime.Usage) (float64, bool) {
	return func(u runtime.Usage) (float64, bool) { return value(u), true }
}

func newDisk(name, help string, value func(runtime.DiskIO) int64) diskMetric {
	return diskMetric{prometheus.NewDesc(name, help, diskLabels, nil), value}
}

func newTraffic(name, help string, value func(runtime.Interface) int64) trafficMetric {
	return trafficMetric{prometheus.NewDesc(name, help, interfaceLabels, nil), value}
}

func describeContainers(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{oomEventsDesc, machineCPUDesc, machineMemoryDesc} {
		ch <- d
	}

	for _, m := range usageMetrics {
		ch <- m.desc
	}

	for _, m := range diskMetrics {
		ch <- m.desc
	}

	for _, m := range trafficMetrics {
		ch <- m.desc
	}

	for _, m := range volumeMetrics {
		ch <- m.desc
	}
}

// selectNamed returns one pod for each name. A pod that has ended can still be on the node when
// another one gets its name, and Prometheus refuses metrics with equal labels.
func selectNamed(pods map[string]pod.View) map[api.Ref]pod.View {
	out := map[api.Ref]pod.View{}
	for _, p := range pods {
		if other, exists := out[p.Ref]; !exists || isPreferred(p, other) {
			out[p.Ref] = p
		}
	}

	return out
}

// isPreferred reports whether p stands for its name instead of other. The UID only makes the choice stable.
func isPreferred(p, other pod.View) bool {
	if p.Phase.HasEnded() != other.Phase.HasEnded() {
		return other.Phase.HasEnded()
	}

	return p.UID > other.UID
}

// collectContainers sends the metrics of the pods that have not ended.
func (m *Node) collectContainers(out sink, pods map[api.Ref]pod.View) {
	ctx, cancel := context.WithTimeout(context.Background(), usageTimeout)
	defer cancel()

	for _, p := range pods {
		if !p.Phase.HasEnded() {
			m.collectPod(ctx, out, p)
		}
	}
}

// collectPod sends the metrics of the containers of a pod, and of its network. The containers
// share the network, so its metrics have no container and no image, as in cAdvisor.
func (m *Node) collectPod(ctx context.Context, out sink, p pod.View) {
	var interfaces []runtime.Interface

	for name, c := range p.Containers {
		labels := []string{p.Ref.Namespace, p.Ref.Name, name, c.Image, m.Name}

		// The counter must stay while a killed container waits for its restart. Completed marks an init container that
		// has succeeded, and does not run again.
		if !c.Completed {
			out.sendCounter(oomEventsDesc, float64(c.OOMKills), labels...)
		}

		if !c.Running {
			continue
		}

		usage, err := m.Usage(ctx, c.ID)
		if err != nil {
			continue // it has just ended, or the runtime does not answer
		}

		interfaces = usage.Network
		collectUsage(out, usage, labels)
	}

	for _, i := range interfaces {
		for _, metric := range trafficMetrics {
			out.sendCounter(metric.desc, float64(metric.value(i)), p.Ref.Namespace, p.Ref.Name, "", "", m.Name, i.Name)
		}
	}
}

// collectUsage sends the metrics of a running container. labels has the values of containerLabels.
func collectUsage(out sink, usage runtime.Usage, labels []string) {
	for _, metric := range usageMetrics {
		if value, ok := metric.value(usage); ok {
			out <- prometheus.MustNewConstMetric(metric.desc, metric.kind, value, labels...)
		}
	}

	for _, disk := range usage.Disks {
		withDevice := slices.Concat(labels, []string{disk.Device})
		for _, metric := range diskMetrics {
			out.sendCounter(metric.desc, float64(metric.value(disk)), withDevice...)
		}
	}
}
