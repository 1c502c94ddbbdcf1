//go:build linux && !short

package containerd_test

import (
	"context"
	"errors"
	"fmt"
	"path"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/containerd/containerd/api/types/runc/options"
	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/contrib/seccomp"
	"github.com/containerd/containerd/v2/pkg/cio"
	"github.com/containerd/containerd/v2/pkg/oci"
	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// BenchmarkPodStart measures the start of a container in a new sandbox with limits, log,
// journal, seccomp and a user namespace, one at a time and 50 at once. For comparison, it also starts the
// same container with containerd's own client and the same shim, runc, limits and seccomp profile,
// without a user namespace.
func BenchmarkPodStart(b *testing.B) {
	for _, burst := range []int{1, 50} {
		b.Run(fmt.Sprintf("at-once=%d", burst), func(b *testing.B) {
			m := acquireMachine(b)
			logs := b.TempDir()

			bare := bareClient(b, m)
			startOurs := func(id string, sandbox runtime.Sandbox) (func(context.Context) error, error) {
				return startWithRuntime(b.Context(), m.runtime, id, filepath.Join(logs, id), sandbox)
			}
			startFloor := func(id string, sandbox runtime.Sandbox) (func(context.Context) error, error) {
				return startBare(b.Context(), m, bare, id, filepath.Join(logs, id), sandbox)
			}

			n := 0
			var ours, floor, last, lastFloor []time.Duration // of all pods; of each burst
			for b.Loop() {
				n++

				took := together(b, burst, fmt.Sprintf("ours-%d-%d", burst, n), m.sandbox, startOurs)
				ours = append(ours, took...)
				last = append(last, slices.Max(took))
				b.StopTimer()
				took = together(b, burst, fmt.Sprintf("bare-%d-%d", burst, n), m.hostUsersSandbox, startFloor)
				floor = append(floor, took...)
				lastFloor = append(lastFloor, slices.Max(took))
				b.StartTimer()
			}

			if burst > 1 {
				all := quantile(last, 0.5)
				bare := quantile(lastFloor, 0.5)
				b.ReportMetric(all.Seconds()*1000, "all-ms")
				b.ReportMetric(bare.Seconds()*1000, "all-floor-ms")
				b.ReportMetric(all.Seconds()*1000/float64(burst), "per-pod-ms")
				b.ReportMetric(bare.Seconds()*1000/float64(burst), "per-pod-floor-ms")
			}

			for name, q := range map[string]float64{"p50": 0.5, "p99": 0.99} {
				b.ReportMetric(quantile(ours, q).Seconds()*1000, name+"-ms")
				b.ReportMetric(quantile(floor, q).Seconds()*1000, name+"-floor-ms")
				b.ReportMetric(quantile(ours, q).Seconds()/quantile(floor, q).Seconds(), name+"-ratio")
			}
		})
	}
}

// BenchmarkOtherRuntimes measures the start of BenchmarkPodStart on each other runtime, in turns with the built-in one.
func BenchmarkOtherRuntimes(b *testing.B) {
	for _, kind := range []string{"containerd", "docker"} {
		b.Run(kind, func(b *testing.B) {
			builtin := acquireBuiltinMachine(b)
			other := newInstalledMachine(b, startInstalled(b, kind))

			sandbox := other.sandbox
			if kind == "docker" { // the containerd that dockerd starts lacks user namespaces
				sandbox = other.hostUsersSandbox
			}

			compareStarts(b, builtin, other.runtime, sandbox)
		})
	}

	b.Run("cri", func(b *testing.B) {
		node := newCRINode(b)
		compareStarts(b, node.store, node, node.store.hostUsersSandbox)
	})
}

// sandboxFunc creates the namespaces of a pod.
type sandboxFunc func(tb testing.TB, pod string) runtime.Sandbox

// compareStarts reports the median time of a pod's start on another runtime, and its ratio to the built-in one.
func compareStarts(b *testing.B, builtin *machine, other runtime.Containers, otherSandbox sandboxFunc) {
	b.Helper()

	logs := b.TempDir()
	measure := func(name string, r runtime.Containers, sandbox sandboxFunc) []time.Duration {
		return together(b, 1, name, sandbox, func(id string, s runtime.Sandbox) (func(context.Context) error, error) {
			end, err := startWithRuntime(b.Context(), r, id, filepath.Join(logs, id), s)

			return func(ctx context.Context) error { return errors.Join(end(ctx), r.RemovePod(ctx, id)) }, err
		})
	}

	var onBuiltin, onOther []time.Duration

	for b.Loop() {
		turn := fmt.Sprintf("%s-%d", path.Base(b.Name()), len(onOther))
		onBuiltin = append(onBuiltin, measure("builtin-"+turn, builtin.runtime, builtin.sandbox)...)
		onOther = append(onOther, measure(turn, other, otherSandbox)...)
	}

	builtinMedian := quantile(onBuiltin, 0.5).Seconds()
	otherMedian := quantile(onOther, 0.5).Seconds()

	b.ReportMetric(builtinMedian*1000, "p50-builtin-ms")
	b.ReportMetric(otherMedian*1000, "p50-ms")
	b.ReportMetric(otherMedian/builtinMedian, "p50-ratio")
}

// together starts n containers at once, reports the duration of each start, and removes
// them.
func together(
	b *testing.B,
	n int,
	name string,
	newSandbox sandboxFunc,
	start func(id string, sandbox runtime.Sandbox) (func(context.Context) error, error),
) []time.Duration {
	b.Helper()

	b.StopTimer()
	took := make([]time.Duration, n)

	ends := make([]func(context.Context) error, n)
	errs := make([]error, n)
	sandboxes := make([]runtime.Sandbox, n)
	for i := range n {
		sandboxes[i] = newSandbox(b, fmt.Sprintf("%s-%d", name, i))
	}

	b.StartTimer()

	begin := time.Now()
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			ends[i], errs[i] = start(fmt.Sprintf("%s-%d", name, i), sandboxes[i])
			took[i] = time.Since(begin)
		})
	}

	wg.Wait()
	b.StopTimer()

	for i := range n {
		if errs[i] == nil {
			errs[i] = ends[i](b.Context())
		}

		if errs[i] != nil {
			b.Fatal(errs[i])
		}
	}

	b.StartTimer()

	return took
}

func quantile(all []time.Duration, q float64) time.Duration {
	slices.Sort(all)
	return all[min(len(all)-1, int(q*float64(len(all))))]
}

// startWithRuntime starts a container like the agent does. It returns a function that ends it.
func startWithRuntime(
	ctx context.Context,
	r runtime.Containers,
	id, log string,
	sandbox runtime.Sandbox,
) (func(context.Context) error, error) {
	c := runtime.Container{
		ID:          id,
		Pod:         id,
		Image:       toolboxImage,
		Args:        []string{"forever"},
		Sandbox:     sandbox,
		CPU:         500,
		CPULimit:    500,
		MemoryLimit: 64 << 20,
		PIDLimit:    100,
		LogPath:     log,
	}

	_, err := createAndStart(ctx, r, c)

	return func(ctx context.Context) error { return r.Remove(ctx, id) }, err
}

// startBare starts a container with containerd's client only. It returns a function that
// ends it.
func startBare(
	ctx context.Context,
	m *machine,
	c *client.Client,
	id, log string,
	sandbox runtime.Sandbox,
) (func(context.Context) error, error) {
	image, err := c.GetImage(ctx, toolboxImage)
	if err != nil {
		return nil, err
	}

	container, err := c.NewContainer(
		ctx,
		id,
		client.WithImage(image),
		client.WithSnapshotter("overlayfs"),
		client.WithNewSnapshot(id, image),
		client.WithRuntime(
			m.config.Shim,
			&options.Options{BinaryName: m.dir + "/bin/clusterd-runc", Root: m.config.RunDir + "/bare"},
		),
		client.WithNewSpec(
			oci.WithImageConfigArgs(image, []string{"forever"}),
			oci.WithCgroup(m.config.Cgroup+"/"+id),
			oci.WithLinuxNamespace(specs.LinuxNamespace{Type: specs.NetworkNamespace, Path: sandbox.Net}),
			oci.WithLinuxNamespace(specs.LinuxNamespace{Type: specs.IPCNamespace, Path: sandbox.IPC}),
			oci.WithLinuxNamespace(specs.LinuxNamespace{Type: specs.UTSNamespace, Path: sandbox.UTS}),
			oci.WithCPUCFS(50_000, 100_000), oci.WithMemoryLimit(64<<20), oci.WithPidsLimit(100),
			seccomp.WithDefaultProfile(),
		),
	)
	if err != nil {
		return nil, err
	}

	task, err := container.NewTask(ctx, cio.LogFile(log))
	if err != nil {
		return nil, err
	}

	end := func(ctx context.Context) error {
		if _, err := task.Delete(ctx, client.WithProcessKill); err != nil {
			return err
		}

		return container.Delete(ctx, client.WithSnapshotCleanup)
	}

	return end, task.Start(ctx)
}

// bareClient returns containerd's own client for the daemon.
func bareClient(tb testing.TB, m *machine) *client.Client {
	tb.Helper()

	c, err := m.newClient()
	if err != nil {
		tb.Fatal(err)
	}

	tb.Cleanup(func() { c.Close() })

	return c
}

// makeTask creates a task without starting it.
func makeTask(tb testing.TB, m *machine, id string) {
	tb.Helper()

	container, err := bareClient(tb, m).LoadContainer(tb.Context(), id)
	if err != nil {
		tb.Fatal(err)
	}

	if _, err := container.NewTask(tb.Context(), cio.NullIO); err != nil {
		tb.Fatal(err)
	}
}
