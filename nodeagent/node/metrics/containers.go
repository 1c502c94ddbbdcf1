package metrics

import (
	"context"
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
	diskLabels      = append(containerLabels[:len(containerLabels):len(containerLabels)], "device")
	interfaceLabels = append(containerLabels[:len(containerLabels):len(containerLabels)], "interface")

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
	newUsage("container_start_time_seconds", "Start of the container, as Unix time.", prometheus.GaugeValue,
		func(u runtime.Usage) float64 { return float64(u.StartedAt.UnixMilli()) / 1000 }),
	newUsage("container_cpu_usage_seconds_total", "CPU time that the container has used.", prometheus.CounterValue,
		func(u runtime.Usage) float64 { return u.CPU.Seconds() }),
	newUsage(
		"container_cpu_cfs_periods_total",
		"Periods of the CPU limit in which the container was running.",
		prometheus.CounterValue,
		func(u runtime.Usage) float64 { return float64(u.Periods) },
	),
	newUsage(
		"container_cpu_cfs_throttled_periods_total",
		"Periods in which the container had to wait because of its CPU limit.",
		prometheus.CounterValue,
		func(u runtime.Usage) float64 { return float64(u.ThrottledPeriods) },
	),
	newUsage(
		"container_cpu_cfs_throttled_seconds_total",
		"Time for which the container had to wait because of its CPU limit.",
		prometheus.CounterValue,
		func(u runtime.Usage) float64 { return u.Throttled.Seconds() },
	),
	newUsage("container_spec_cpu_period", "Length of a period of the CPU limit in microseconds.", prometheus.GaugeValue,
		func(u runtime.Usage) float64 { return float64(u.CPUPeriod) }),
	newOptional(
		"container_spec_cpu_quota",
		"CPU time per period in microseconds. Absent without a limit.",
		prometheus.GaugeValue,
		func(u runtime.Usage) (float64, bool) { return float64(u.CPUQuota), u.CPUQuota > 0 },
	),
	newUsage(
		"container_memory_working_set_bytes",
		"Memory without cache that can be freed immediately.",
		prometheus.GaugeValue,
		func(u runtime.Usage) float64 { return float64(u.Memory) },
	),
	newUsage("container_memory_usage_bytes", "Memory with all cache.", prometheus.GaugeValue,
		func(u runtime.Usage) float64 { return float64(u.MemoryUsage) }),
	newUsage("container_memory_rss", "Anonymous memory in bytes.", prometheus.GaugeValue,
		func(u runtime.Usage) float64 { return float64(u.RSS) }),
	newUsage("container_memory_cache", "Page cache in bytes.", prometheus.GaugeValue, func(u runtime.Usage) float64 {
		return float64(u.PageCache)
	}),
	newUsage("container_memory_swap", "Swap in bytes.", prometheus.GaugeValue, func(u runtime.Usage) float64 {
		return float64(u.Swap)
	}),
	newUsage("container_spec_memory_limit_bytes", "Memory limit. 0 without a limit.", prometheus.GaugeValue,
		func(u runtime.Usage) float64 { return float64(u.MemoryLimit) }),
}

var diskMetrics = []diskMetric{
	newDisk("container_fs_reads_total", "Reads from disks.", func(d runtime.DiskIO) int64 { return d.Reads }),
	newDisk("container_fs_writes_total", "Writes to disks.", func(d runtime.DiskIO) int64 { return d.Writes }),
	newDisk("container_fs_reads_bytes_total", "Bytes read from disks.", func(d runtime.DiskIO) int64 {
		return d.ReadBytes
	}),
	newDisk("container_fs_writes_bytes_total", "Bytes written to disks.", func(d runtime.DiskIO) int64 {
		return d.WrittenBytes
	}),
}

var trafficMetrics = []trafficMetric{
	newTraffic("container_network_receive_bytes_total", "Bytes that the pod has received.",
		func(i runtime.Interface) int64 { return i.Received.Bytes }),
	newTraffic("container_network_receive_packets_total", "Packets that the pod has received.",
		func(i runtime.Interface) int64 { return i.Received.Packets }),
	newTraffic("container_network_receive_packets_dropped_total", "Received packets that were dropped.",
		func(i runtime.Interface) int64 { return i.Received.Dropped }),
	newTraffic("container_network_receive_errors_total", "Errors when receiving.", func(i runtime.Interface) int64 {
		return i.Received.Errors
	}),
	newTraffic("container_network_transmit_bytes_total", "Bytes that the pod has sent.",
		func(i runtime.Interface) int64 { return i.Sent.Bytes }),
	newTraffic("container_network_transmit_packets_total", "Packets that the pod has sent.",
		func(i runtime.Interface) int64 { return i.Sent.Packets }),
	newTraffic("container_network_transmit_packets_dropped_total", "Packets that were dropped instead of sent.",
		func(i runtime.Interface) int64 { return i.Sent.Dropped }),
	newTraffic("container_network_transmit_errors_total", "Errors when sending.", func(i runtime.Interface) int64 {
		return i.Sent.Errors
	}),
}

func newOptional(name, help string, kind prometheus.ValueType, value func(runtime.Usage) (float64, bool)) usageMetric {
	return usageMetric{prometheus.NewDesc(name, help, containerLabels, nil), kind, value}
}

func newUsage(name, help string, kind prometheus.ValueType, value func(runtime.Usage) float64) usageMetric {
	return newOptional(name, help, kind, func(u runtime.Usage) (float64, bool) { return value(u), true })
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
		other, exists := out[p.Ref]
		if !exists || other.Phase.HasEnded() && !p.Phase.HasEnded() ||
			other.Phase.HasEnded() == p.Phase.HasEnded() && p.UID > other.UID {
			out[p.Ref] = p
		}
	}

	return out
}

// collectContainers sends the metrics of all containers, and of the network of each pod. The
// containers of a pod share its network, so these have no container and no image, as in
// cAdvisor.
func (m *Node) collectContainers(ch chan<- prometheus.Metric, pods map[api.Ref]pod.View) {
	ctx, cancel := context.WithTimeout(context.Background(), usageTimeout)
	defer cancel()
	ch <- prometheus.MustNewConstMetric(
		machineCPUDesc, prometheus.GaugeValue, float64(m.Capacity.CPU.Milli())/1000, m.Name,
	)
	ch <- prometheus.MustNewConstMetric(
		machineMemoryDesc, prometheus.GaugeValue, float64(m.Capacity.Memory.Bytes()), m.Name,
	)

	for _, p := range pods {
		if p.Phase.HasEnded() {
			continue
		}

		var interfaces []runtime.Interface
		for name, c := range p.Containers {
			labels := []string{p.Ref.Namespace, p.Ref.Name, name, c.Image, m.Name}
			if !c.Completed {
				ch <- prometheus.MustNewConstMetric(
					oomEventsDesc, prometheus.CounterValue, float64(c.OOMKills), labels...,
				)
			}

			if !c.Running {
				continue
			}

			u, err := m.Usage(ctx, c.ID)
			if err != nil {
				continue // it has just ended, or the runtime does not answer
			}

			interfaces = u.Network
			for _, metric := range usageMetrics {
				if value, ok := metric.value(u); ok {
					ch <- prometheus.MustNewConstMetric(metric.desc, metric.kind, value, labels...)
				}
			}

			for _, d := range u.Disks {
				for _, metric := range diskMetrics {
					ch <- prometheus.MustNewConstMetric(metric.desc, prometheus.CounterValue, float64(metric.value(d)),
						append(labels[:len(labels):len(labels)], d.Device)...)
				}
			}
		}

		for _, i := range interfaces {
			for _, metric := range trafficMetrics {
				ch <- prometheus.MustNewConstMetric(
					metric.desc, prometheus.CounterValue, float64(metric.value(i)), p.Ref.Namespace, p.Ref.Name, "",
					"", m.Name, i.Name,
				)
			}
		}
	}
}
