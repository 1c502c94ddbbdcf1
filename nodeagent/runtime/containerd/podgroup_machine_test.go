//go:build linux && !short

package containerd_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/oomscore"
)

func TestPodHasItsShareWithinTheLimitsOfAllPods(t *testing.T) {
	p := newPod(t)
	c := p.container("main", "file=/proc/self/oom_score_adj", "write=/mine")
	c.PodCPU = 250
	c.Memory = 512 << 20

	if got := p.run(c); got != "700\n" {
		t.Errorf("got %q, want the OOM score 700 for a quarter of the memory", got)
	}

	if _, err := os.Stat(filepath.Join(p.m.config.LayersDir, c.ID, "fs/mine")); err != nil {
		t.Errorf("its file is not in the directory for layers: %v", err)
	}

	share := p.cgroupFile(runtime.Container{Pod: c.Pod}, "cpu", "cpu.shares", "cpu.weight")
	if share != "256" && share != "25" {
		t.Errorf("CPU share of the pod = %s, want 256, or a weight of 25", share)
	}

	if got := p.cgroupFile(runtime.Container{}, "memory", "memory.limit_in_bytes", "memory.max"); got != "2147483648" {
		t.Errorf("memory limit of all pods = %s, want 2147483648", got)
	}
}

// The memory of all pods runs out twice: for a process that grows, and beside many small ones. Neither costs
// a container within its reservation a process, although these have the largest ones.
func TestContainersWithinTheirReservationOutliveThoseAbove(t *testing.T) {
	const (
		mib   = 1 << 20
		total = 320 * mib
	)

	p := newPod(t)
	p.limitAllPods(total)

	start := func(name string, reserved, limit int64, step string) (runtime.Container, runtime.Status) {
		c := p.container(name, step, "print=started", "forever")
		c.Memory = reserved
		c.MemoryLimit = limit
		status := p.start(c)
		p.waitFor(c, "started")

		return c, status
	}

	small, _ := start("small", 64*mib, 0, fmt.Sprint("use=0,", 52*mib))
	workers, status := start("workers", 32*mib, 0, fmt.Sprint("workers=12,", 10*mib))

	if err := oomscore.Update(p.uid, status.PID, oomscore.Memory{Reserved: workers.Memory}, total); err != nil {
		t.Fatal(err)
	}

	large, _ := start("large", 208*mib, 208*mib, fmt.Sprint("use=0,", 180*mib))

	testkit.Eventually(t, "a process is killed", func() bool {
		return p.status(workers.ID).OOMKills+p.status(small.ID).OOMKills > 0
	})

	if err := p.m.runtime.Remove(t.Context(), workers.ID); err != nil {
		t.Fatal(err)
	}

	hog := p.container("hog", "oom")
	hog.Memory = 16 * mib
	p.start(hog)

	if e := p.exit(hog.ID); !e.OOM {
		t.Errorf("the hog ended with %+v, want OOM", e)
	}

	for _, c := range []runtime.Container{small, large} {
		if st := p.status(c.ID); st.State != runtime.Running || st.OOMKills > 0 {
			t.Errorf("%s is %+v, want running without kills", c.ID, st)
		}
	}
}

// limitAllPods gives the pods of the machine another memory limit until the test ends.
func (p *pod) limitAllPods(bytes int64) {
	config := p.m.config
	config.PodsMemory = bytes

	shared := p.m.runtime
	p.m.runtime = openRuntime(p.t, config)
	p.t.Cleanup(func() { p.m.runtime = shared }) // its next container restores the limit
}

func (p *pod) status(id string) runtime.Status {
	p.t.Helper()

	st, err := p.m.runtime.Status(p.t.Context(), id)
	if err != nil {
		p.t.Fatal(err)
	}

	return st
}
