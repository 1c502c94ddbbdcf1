//go:build linux

package keeper

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestKillIsCountedAfterTheCgroupIsRemoved(t *testing.T) {
	for name, tc := range map[string]struct {
		hasPodFile bool
		lastKills  int // in the pod, between the last count and the end
		want       int
	}{
		"killed":           {hasPodFile: true, lastKills: 1, want: 1},
		"ended by itself":  {hasPodFile: true},
		"cgroup version 1": {lastKills: 1},
	} {
		t.Run(name, func(t *testing.T) {
			own := filepath.Join(t.TempDir(), "own")
			pod := filepath.Join(t.TempDir(), "pod")
			setKills := func(path string, kills int) {
				if err := os.WriteFile(path, fmt.Appendf(nil, "oom 9\noom_kill %d\n", kills), 0o600); err != nil {
					t.Fatal(err)
				}
			}

			handover := Handover{OOMFile: own}
			if tc.hasPodFile {
				handover.PodOOMFile = pod
			}

			setKills(own, 0)
			setKills(pod, 3) // of earlier containers

			k := &keeper{}
			if err := k.openOOMFiles(handover); err != nil {
				t.Fatal(err)
			}

			defer k.podOOMFile.Close()

			setKills(pod, 4) // of another container
			k.countOOMKills()

			setKills(pod, 4+tc.lastKills)
			k.oomFile.Close() // reads fail, as after the removal

			if isCounted := k.countOOMKills(); k.state.OOMKills != tc.want || isCounted != tc.hasPodFile {
				t.Errorf("got %d kills and counted = %t, want %d and %t",
					k.state.OOMKills, isCounted, tc.want, tc.hasPodFile)
			}
		})
	}
}
