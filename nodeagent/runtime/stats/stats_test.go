//go:build linux

package stats

import (
	"errors"
	"io/fs"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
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
		Unreclaimable:    650,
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

	for name, tc := range map[string]struct {
		files   map[string]string
		changed map[string]string
		want    runtime.Usage
	}{
		"version 1": {files: version1, want: want},
		"version 2": {files: version2, want: want},
		"version 2 with the fields of other kernels": {
			files: version2,
			changed: map[string]string{
				"pod/cpu.stat":     version2["pod/cpu.stat"] + "core_sched.force_idle_usec 0\n",
				"pod/cpu.pressure": "some avg10=0.00 avg60=0.00 avg300=0.00 total=0\n",
				"pod/io.stat": "999:0 rbytes=4096 wbytes=20480 rios=1 wios=5 cost.vrate=100.00 depth=max\n" +
					"999:16 rbytes=8192 wbytes=0 rios=2 wios=0\n" +
					"999:32", // without counters, some kernels do not end the line
			},
			want: want,
		},
		"version 1 without limits": {
			files: version1,
			changed: map[string]string{
				"cpu/pod/cpu.cfs_quota_us":                  "-1\n",
				"memory/pod/memory.limit_in_bytes":          "9223372036854771712\n",
				"blkio/pod/blkio.throttle.io_serviced":      missing,
				"blkio/pod/blkio.throttle.io_service_bytes": missing,
			},
			want: unlimited,
		},
		"version 2 without limits": {
			files: version2,
			changed: map[string]string{
				"pod/cpu.max":    "max 100000\n",
				"pod/memory.max": "max\n",
				"pod/io.stat":    missing,
			},
			want: unlimited,
		},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := At(writeFiles(t, tc.files, tc.changed), "/pod").ReadUsage()
			if err != nil {
				t.Fatal(err)
			}

			if diff := cmp.Diff(tc.want, got); diff != "" {
				t.Errorf("usage (-want +got):\n%s", diff)
			}
		})
	}
}

func TestCounters(t *testing.T) {
	for name, files := range map[string]map[string]string{"version 1": version1, "version 2": version2} {
		t.Run(name, func(t *testing.T) {
			group := At(writeFiles(t, files, nil), "/pod")
			if got := group.CountOOMKills(); got != 2 {
				t.Errorf("OOM kills = %d, want 2", got)
			}

			if used, limit, err := group.ReadPIDs(); used != 3 || limit != 10 || err != nil {
				t.Errorf("got %d of %d processes (%v), want 3 of 10", used, limit, err)
			}

			group = At(writeFiles(t, files, map[string]string{
				"memory/pod/memory.oom_control": "under_oom 0\noom_kill 0\n",
				"pod/memory.events":             "oom 1\noom_kill 0\n",
				"pids/pod/pids.max":             "max\n",
				"pod/pids.max":                  "max\n",
			}), "/pod")
			if got := group.CountOOMKills(); got != 0 {
				t.Errorf("OOM kills = %d, want 0", got)
			}

			if _, limit, err := group.ReadPIDs(); limit != 0 || err != nil {
				t.Errorf("limit of processes = %d (%v), want 0 for none", limit, err)
			}
		})
	}
}

// A container that has just ended must not look like one that uses nothing.
func TestRemovedGroup(t *testing.T) {
	for name, files := range map[string]map[string]string{"version 1": version1, "version 2": version2} {
		t.Run(name, func(t *testing.T) {
			group := At(writeFiles(t, files, nil), "/removed")
			if _, err := group.ReadUsage(); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("got %v, want %v", err, fs.ErrNotExist)
			}

			if got := group.CountOOMKills(); got != 0 {
				t.Errorf("OOM kills = %d, want 0", got)
			}
		})
	}
}

// Memory that cannot be read must not look like none.
func TestMissingMemoryFiles(t *testing.T) {
	for _, file := range []string{"pod/memory.stat", "pod/memory.max"} {
		t.Run(file, func(t *testing.T) {
			group := At(writeFiles(t, version2, map[string]string{file: missing}), "/pod")
			if _, err := group.ReadUsage(); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("got %v, want %v", err, fs.ErrNotExist)
			}
		})
	}
}

// missing is the content of a file that writeFiles leaves out.
const missing = ""

// writeFiles returns a new directory with the files, of which some have a changed content.
func writeFiles(t *testing.T, files, changed map[string]string) (root string) {
	t.Helper()

	root = t.TempDir()

	for name, text := range files {
		if other, ok := changed[name]; ok {
			text = other
		}

		if text == missing {
			continue
		}

		if err := atomicfile.WriteVolatile(filepath.Join(root, name), []byte(text)); err != nil {
			t.Fatal(err)
		}
	}

	return root
}

var version1 = map[string]string{
	"cpuacct/pod/cpuacct.usage":        "1500000000\n",
	"cpuacct/pod/cpuacct.usage_percpu": "1500000000\n",
	"cpuacct/pod/cpuacct.stat":         "user 100\nsystem 50\n",

	"cpu/pod/cpu.stat":          "nr_periods 40\nnr_throttled 4\nthrottled_time 250000000\n",
	"cpu/pod/cpu.cfs_quota_us":  "50000\n",
	"cpu/pod/cpu.cfs_period_us": "100000\n",

	"memory/pod/memory.usage_in_bytes":     "1000\n",
	"memory/pod/memory.max_usage_in_bytes": "2000\n",
	"memory/pod/memory.limit_in_bytes":     "4096\n",
	"memory/pod/memory.failcnt":            "0\n",
	"memory/pod/memory.oom_control":        "under_oom 0\noom_kill 2\n",
	"memory/pod/memory.stat": "cache 1\nrss 1\ntotal_cache 300\ntotal_rss 600\ntotal_swap 7\n" +
		"total_shmem 50\ntotal_inactive_file 100\n",

	"blkio/pod/blkio.throttle.io_serviced": "999:0 Read 1\n999:0 Write 5\n999:0 Total 6\n999:16 Read 2\nTotal 8\n",
	"blkio/pod/blkio.throttle.io_service_bytes": "999:0 Read 4096\n999:0 Write 20480\n999:16 Read 8192\n" +
		"Total 32768\n",

	"pids/pod/pids.current": "3\n",
	"pids/pod/pids.max":     "10\n",
}

var version2 = map[string]string{
	"cgroup.controllers": "cpu io memory pids\n",

	"pod/cpu.stat": "usage_usec 1500000\nuser_usec 1\nnr_periods 40\nnr_throttled 4\nthrottled_usec 250000\n",
	"pod/cpu.max":  "50000 100000\n",

	"pod/memory.current":      "1000\n",
	"pod/memory.max":          "4096\n",
	"pod/memory.swap.current": "7\n",
	"pod/memory.stat":         "anon 600\nfile 300\nshmem 50\ninactive_file 100\n",
	"pod/memory.events":       "oom 3\noom_kill 2\n",

	"pod/io.stat": "999:0 rbytes=4096 wbytes=20480 rios=1 wios=5 dbytes=0 dios=0\n" +
		"999:8 \n" + // a device without counters
		"999:16 rbytes=8192 wbytes=0 rios=2 wios=0 dbytes=0 dios=0\n",

	"pod/pids.current": "3\n",
	"pod/pids.max":     "10\n",
}
