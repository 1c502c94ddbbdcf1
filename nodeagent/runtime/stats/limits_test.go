//go:build linux

package stats

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

func TestReadLimits(t *testing.T) {
	const cpuStat = "nr_periods 40\nnr_throttled 30\n"

	atAllLimits := runtime.LimitCounters{
		Periods:          40,
		ThrottledPeriods: 30,
		RefusedForks:     3,
		IsMemoryTight:    true,
		MajorFaults:      77,
	}

	for name, c := range map[string]struct {
		isLegacy bool
		files    map[string]string
		want     runtime.LimitCounters
	}{
		"version 2": {false, map[string]string{
			"cpu.max": "10000 100000\n", "cpu.stat": cpuStat,
			"pids.events": "max 3\n", "pids.max": "20\n", "pids.peak": "20\n",
			"memory.max": "1000\n", "memory.current": "999\n",
			"memory.stat": "anon 950\ninactive_file 10\nactive_file 20\npgmajfault 77\n",
		}, atAllLimits},
		"version 1 without pids.peak": {true, map[string]string{
			"cpu/cpu.cfs_quota_us": "10000\n", "cpu/cpu.cfs_period_us": "100000\n", "cpu/cpu.stat": cpuStat,
			"pids/pids.events": "max 3\n", "pids/pids.max": "20\n",
			"memory/memory.limit_in_bytes": "1000\n", "memory/memory.usage_in_bytes": "999\n",
			"memory/memory.stat": "rss 950\npgmajfault 77\ninactive_file 10\nactive_file 20\n",
		}, atAllLimits},
		"a full page cache": {false, map[string]string{
			"cpu.max": "max 100000\n", "pids.events": "max 0\n",
			"memory.max": "1000\n", "memory.current": "999\n",
			"memory.stat": "anon 500\ninactive_file 99\nactive_file 400\npgmajfault 77\n",
		}, runtime.LimitCounters{}},
		"the node's limit of processes": {false, map[string]string{
			"cpu.max": "max 100000\n", "memory.max": "max\n",
			"pids.events": "max 3\n", "pids.max": "20\n", "pids.peak": "7\n",
		}, runtime.LimitCounters{RefusedForks: 3, IsBelowProcessLimit: true}},
	} {
		t.Run(name, func(t *testing.T) {
			group := &Group{root: t.TempDir()}
			if c.isLegacy {
				group.legacy = map[string]string{"cpu": "", "memory": "", "pids": ""}
			}

			for file, text := range c.files {
				path := filepath.Join(group.root, file)
				if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
					t.Fatal(err)
				}

				if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}

			read, err := group.OpenLimits()
			if err != nil {
				t.Fatal(err)
			}

			if got, err := read(); err != nil || got != c.want {
				t.Errorf("got %+v and the error %v, want %+v", got, err, c.want)
			}
		})
	}
}
