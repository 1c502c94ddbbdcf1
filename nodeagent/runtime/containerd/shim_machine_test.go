//go:build linux && !short

package containerd_test

import (
	"context"
	"debug/buildinfo"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// Each pod pays for the initialization of every library in the shim. golang.org/x/text comes with gRPC's
// server. The module of gRPC proves nothing, because ttrpc uses its status codes.
func TestShimLinksNoLargeLibraries(t *testing.T) {
	program, err := buildinfo.ReadFile(acquireMachine(t).config.Shim)
	if err != nil {
		t.Fatal(err)
	}

	for _, module := range program.Deps {
		for _, large := range []string{"golang.org/x/text", "go.opentelemetry.io", "github.com/prometheus", "k8s.io"} {
			if strings.HasPrefix(module.Path, large) {
				t.Errorf("the shim links %s: build it with the tag no_grpc, or remove the import", module.Path)
			}
		}
	}
}

func TestPeriodicCallsDoNotAskTheShim(t *testing.T) {
	p := newPod(t)
	started := p.start(p.container("main", "forever"))
	p.run(p.container("ended", "exit=0"))

	p.signalShims(syscall.SIGSTOP)
	defer p.signalShims(syscall.SIGCONT)

	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()

	all, err := p.m.runtime.List(ctx)
	if err != nil || len(all) != 2 {
		t.Errorf("containers = %+v (%v), want 2", all, err)
	}

	for _, status := range all {
		if isRunning := status.State == runtime.Running; isRunning != (status.ID == started.ID) {
			t.Errorf("got %+v, want only %s running", status, started.ID)
		}
	}

	if _, err := p.m.runtime.Usage(ctx, started.ID); err != nil {
		t.Error(err)
	}
}

func TestShimHandlesSignals(t *testing.T) {
	p := newPod(t)
	c := p.container("main", "forever")
	p.start(c)

	p.signalShims(syscall.SIGPIPE)
	p.signalShims(syscall.SIGUSR1)
	testkit.Eventually(t, "containerd's log has the stacks of the shim", func() bool {
		log, _ := os.ReadFile(p.m.getFiles().log)
		return strings.Contains(string(log), "main.serve(")
	})

	if status, err := p.m.runtime.Status(t.Context(), c.ID); err != nil || status.State != runtime.Running {
		t.Fatalf("got %+v (%v), want a running container", status, err)
	}

	p.signalShims(syscall.SIGTERM)
	testkit.Eventually(t, "the shim has ended", func() bool { return len(p.m.listShims()) == 0 })
	testkit.Eventually(t, "the container has ended with its shim", func() bool { return !p.exit(c.ID).Unknown })
}

func (p *pod) signalShims(signal syscall.Signal) {
	for _, pid := range p.m.listShims() {
		if err := syscall.Kill(pid, signal); err != nil {
			p.t.Error(err)
		}
	}
}

// BenchmarkShim starts a pod in each iteration, and reports the memory of a shim and the CPU time of its start.
// "busy" is the memory after so many requests that it has collected garbage.
func BenchmarkShim(b *testing.B) {
	m := acquireBuiltinMachine(b)
	logs := b.TempDir()
	before := readCost(b, m.process.Process.Pid)

	var ids []string
	for b.Loop() {
		id := fmt.Sprintf("shim-%d", len(ids))
		ids = append(ids, id)

		end, err := startWithRuntime(b.Context(), m.runtime, id, filepath.Join(logs, id), m.sandbox(b, id))
		if err != nil {
			b.Fatal(err)
		}

		b.Cleanup(func() { _ = end(context.Background()) })
	}

	pods := float64(len(ids))
	daemon := readCost(b, m.process.Process.Pid)
	quiet := readCost(b, m.listShims()...)

	b.ReportMetric(quiet.anonymousKiB/pods, "anonymous-KiB")
	b.ReportMetric((daemon.childrenMS-before.childrenMS)/pods, "start-cpu-ms")
	b.ReportMetric(quiet.ownMS/pods, "serve-cpu-ms")

	for range 1000 {
		if _, err := m.runtime.Status(b.Context(), ids[0]); err != nil {
			b.Fatal(err)
		}
	}

	growth := readCost(b, m.listShims()...).anonymousKiB - quiet.anonymousKiB
	b.ReportMetric(quiet.anonymousKiB/pods+growth, "busy-anonymous-KiB")
}

// cost is the memory and the CPU time of processes.
type cost struct {
	anonymousKiB float64
	ownMS        float64
	childrenMS   float64 // of children that have ended
}

func readCost(tb testing.TB, pids ...int) (sum cost) {
	tb.Helper()

	const tickMS = 10

	for _, pid := range pids {
		process, err := procfs.NewProc(pid)
		if err != nil {
			tb.Fatal(err)
		}

		// These fail only if the process has just ended.
		memory, _ := process.ProcSMapsRollup()
		stat, _ := process.Stat()
		threads, _ := procfs.AllThreads(pid)

		sum.anonymousKiB += float64(memory.Anonymous) / 1024
		sum.childrenMS += float64(stat.CUTime+stat.CSTime) * tickMS

		for _, thread := range threads {
			times, _ := thread.Schedstat()
			sum.ownMS += float64(times.RunningNanoseconds) / float64(time.Millisecond)
		}
	}

	return sum
}
