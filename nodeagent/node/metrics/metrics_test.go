//go:build linux

package metrics

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
)

// gather returns the values of all metrics, as lines with the labels that are not empty.
func gather(t *testing.T, m *Node) (lines []string) {
	t.Helper()
	reg := prometheus.NewRegistry()
	reg.MustRegister(m)
	RegisterProgrammed(reg)

	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}

	for _, f := range families {
		for _, metric := range f.Metric {
			var labels []string
			for _, l := range metric.Label {
				if l.GetValue() != "" {
					labels = append(labels, l.GetName()+"="+l.GetValue())
				}
			}

			lines = append(lines, fmt.Sprintf("%s{%s} %v",
				f.GetName(), strings.Join(labels, ","), metric.GetGauge().GetValue()+metric.GetCounter().GetValue()))
		}
	}

	return lines
}

// TestContainerMetrics checks that containers have the metrics and labels that dashboards for
// cAdvisor use.
func TestContainerMetrics(t *testing.T) {
	ref := api.Pods.Ref("shop", "db-0")
	m := &Node{
		Name:     "w1",
		Capacity: api.Resources{CPU: "2", Memory: "4Gi"},
		Lease:    func() (time.Duration, bool) { return 0, false },
		Volumes: func() []volume.Usage {
			return []volume.Usage{{Namespace: "shop", Name: "data", Size: 1000, Used: 600}}
		},
		Usage: func(_ context.Context, id string) (runtime.Usage, error) {
			if id != "run" {
				return runtime.Usage{}, runtime.ErrNotRunning
			}

			return runtime.Usage{
				StartedAt:        time.Unix(1700000000, 0),
				CPU:              1500 * time.Millisecond,
				Periods:          10,
				ThrottledPeriods: 3,
				Throttled:        time.Second,
				CPUQuota:         50000,
				CPUPeriod:        100000,
				Memory:           8 << 20,
				MemoryUsage:      9 << 20,
				MemoryLimit:      64 << 20,
				Disks:            []runtime.DiskIO{{Device: "/dev/sda", Reads: 7}},
				Network: []runtime.Interface{
					{
						Name:     "eth0",
						Received: runtime.Traffic{Bytes: 100},
						Sent:     runtime.Traffic{Bytes: 200, Dropped: 1},
					},
				},
			}, nil
		},
		Pods: func() map[string]pod.View {
			return map[string]pod.View{
				"u1": {
					Ref:   ref,
					UID:   "u1",
					Phase: api.PhaseRunning,
					Containers: map[string]pod.Run{
						"main":  {ID: "run", Image: "postgres:15", Running: true, OOMKills: 12},
						"log":   {ID: "gone", Image: "log:1", Running: true},
						"setup": {ID: "setup", Image: "postgres:15", Completed: true},
					},
				},
				// An earlier pod with the same name.
				"u0": {
					Ref:        ref,
					UID:        "u0",
					Phase:      api.PhaseFailed,
					Containers: map[string]pod.Run{"main": {Image: "postgres:15", OOMKills: 2}},
				},
			}
		},
	}

	got := gather(t, m)
	labels := "{container=main,image=postgres:15,namespace=shop,node=w1,pod=db-0} "
	for _, want := range []string{
		"container_cpu_usage_seconds_total" + labels + "1.5",
		"container_cpu_cfs_periods_total" + labels + "10",
		"container_cpu_cfs_throttled_periods_total" + labels + "3",
		"container_spec_cpu_quota" + labels + "50000",
		"container_memory_working_set_bytes" + labels + "8.388608e+06",
		"container_spec_memory_limit_bytes" + labels + "6.7108864e+07",
		"container_start_time_seconds" + labels + "1.7e+09",
		"container_oom_events_total" + labels + "12",
		"container_oom_events_total{container=log,image=log:1,namespace=shop,node=w1,pod=db-0} 0",
		"container_network_receive_bytes_total{interface=eth0,namespace=shop,node=w1,pod=db-0} 100",
		"container_network_transmit_bytes_total{interface=eth0,namespace=shop,node=w1,pod=db-0} 200",
		"container_fs_reads_total{container=main,device=/dev/sda,image=postgres:15,namespace=shop,node=w1,pod=db-0} 7",
		"kubelet_volume_stats_used_bytes{namespace=shop,node=w1,persistentvolumeclaim=data} 600",
		"machine_memory_bytes{node=w1} 4.294967296e+09",
		"clusterd_node_container_oom_kills_total{container=main,namespace=shop,pod=db-0} 12",
	} {
		if !slices.Contains(got, want) {
			t.Errorf("no metric %s", want)
		}
	}

	for _, line := range got {
		if strings.Contains(line, "container=setup") {
			t.Errorf("unexpected metric %s", line)
		}
	}

	if t.Failed() {
		t.Log(strings.Join(got, "\n"))
	}
}
