package cgroup

import (
	"os"
	"path/filepath"
	"reflect"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// TestReadUsage checks that both cgroup versions give the same usage.
func TestReadUsage(t *testing.T) {
	want := runtime.Usage{
		CPU:              1500 * time.Millisecond,
		Periods:          40,
		ThrottledPeriods: 4,
		Throttled:        250 * time.Millisecond,
		CPUQuota:         50000,
		CPUPeriod:        100000,
		Memory:           900,
		MemoryUsage:      1000,
		RSS:              600,
		PageCache:        300,
		Swap:             7,
		MemoryLimit:      4096,
		Disks: []runtime.DiskIO{
			{Device: "999:0", Reads: 1, Writes: 5, ReadBytes: 4096, WrittenBytes: 20480},
			{Device: "999:16", Reads: 2, ReadBytes: 8192},
		},
	}
	unlimited := want
	unlimited.CPUQuota = 0
	unlimited.MemoryLimit = 0
	unlimited.Disks = nil
	v1 := map[string]string{
		"cpuacct/pod/cpuacct.usage": "1500000000\n",
		"cpu/pod/cpu.stat":          "nr_periods 40\nnr_throttled 4\nthrottled_time 250000000\n",
		"cpu/pod/cpu.cfs_quota_us":  "50000\n", "cpu/pod/cpu.cfs_period_us": "100000\n",
		"memory/pod/memory.usage_in_bytes": "1000\n", "memory/pod/memory.limit_in_bytes": "4096\n",
		"memory/pod/memory.stat":                    "cache 1\nrss 1\ntotal_cache 300\ntotal_rss 600\ntotal_swap 7\ntotal_inactive_file 100\n",
		"blkio/pod/blkio.throttle.io_serviced":      "999:0 Read 1\n999:0 Write 5\n999:0 Total 6\n999:16 Read 2\nTotal 8\n",
		"blkio/pod/blkio.throttle.io_service_bytes": "999:0 Read 4096\n999:0 Write 20480\n999:16 Read 8192\nTotal 32768\n",
	}

	v2 := map[string]string{
		"pod/cpu.stat":            "usage_usec 1500000\nuser_usec 1\nnr_periods 40\nnr_throttled 4\nthrottled_usec 250000\n",
		"pod/cpu.max":             "50000 100000\n",
		"pod/memory.current":      "1000\n",
		"pod/memory.max":          "4096\n",
		"pod/memory.swap.current": "7\n",
		"pod/memory.stat":         "anon 600\nfile 300\ninactive_file 100\n",
		"pod/io.stat":             "999:0 rbytes=4096 wbytes=20480 rios=1 wios=5 dbytes=0 dios=0\n999:16 rbytes=8192 wbytes=0 rios=2 wios=0 dbytes=0 dios=0\n",
	}
	groups1 := map[string]string{"cpu": "/pod", "cpuacct": "/pod", "memory": "/pod", "blkio": "/pod", "": "/"}
	groups2 := map[string]string{"": "/pod"}
	for _, tc := range []struct {
		name    string
		files   map[string]string
		changed map[string]string // empty: the file is missing
		groups  map[string]string
		want    runtime.Usage
	}{
		{"version 1", v1, nil, groups1, want},
		{"version 1 without limits", v1, map[string]string{
			"cpu/pod/cpu.cfs_quota_us":                  "-1\n",
			"memory/pod/memory.limit_in_bytes":          "9223372036854771712\n",
			"blkio/pod/blkio.throttle.io_serviced":      "",
			"blkio/pod/blkio.throttle.io_service_bytes": "",
		}, groups1, unlimited},
		{"version 2", v2, nil, groups2, want},
		{
			"version 2 without limits",
			v2,
			map[string]string{"pod/cpu.max": "max 100000\n", "pod/memory.max": "max\n", "pod/io.stat": ""},
			groups2,
			unlimited,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			root := t.TempDir()

			write := func(path, text string) {
				path = filepath.Join(root, path)
				if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
					t.Fatal(err)
				}

				if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			for path, text := range tc.files {
				if other, ok := tc.changed[path]; ok {
					text = other
				}

				if text != "" {
					write(path, text)
				}
			}

			got, err := readUsage(root, tc.groups)
			if err != nil || !reflect.DeepEqual(got, tc.want) {
				t.Errorf("got %+v: %v\nwant %+v", got, err, tc.want)
			}
		})
	}
}

// TestParseInterfaces checks the counters of /proc/net/dev.
func TestParseInterfaces(t *testing.T) {
	got, err := parseInterfaces(`Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed
    lo:     500       5    0    0    0     0          0         0      500       5    0    0    0     0       0          0
  eth0:1234567     890    1    2    0     0          0         0  7654321     987    3    4    0     0       0          0
`)
	want := []runtime.Interface{{
		Name:     "eth0",
		Received: runtime.Traffic{Bytes: 1234567, Packets: 890, Errors: 1, Dropped: 2},
		Sent:     runtime.Traffic{Bytes: 7654321, Packets: 987, Errors: 3, Dropped: 4},
	}}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v: %v", got, err)
	}

	if _, err := parseInterfaces("eth0: 1 2 3"); err == nil {
		t.Error("a line with missing fields is no error")
	}
}
