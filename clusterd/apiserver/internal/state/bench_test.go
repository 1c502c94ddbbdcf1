package state

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// BenchmarkColdCache loads 10,000 pods as a server does when it starts.
func BenchmarkColdCache(b *testing.B) {
	const pods = 10_000

	st := store.NewMemory()
	defer st.Close()

	storePods(b, st, pods)
	before := measureHeap()

	var c *Cache

	b.ReportAllocs()

	for b.Loop() {
		ctx, stop := context.WithCancel(b.Context())
		c = NewCache(st, hclog.NewNullLogger())

		var running sync.WaitGroup
		running.Go(func() { _ = c.Run(ctx) })

		if _, err := c.Stale(ctx); err != nil {
			b.Fatal(err)
		}

		stop()
		running.Wait()
	}

	b.ReportMetric(float64(measureHeap()-before)/pods, "heap-B/pod")
	runtime.KeepAlive(c)
}

// storePods writes n running pods on 100 nodes.
func storePods(b *testing.B, st store.Store, n int) {
	pod := &api.Pod{
		Kind: "Pod",
		Meta: api.Meta{Namespace: "default", UID: api.NewUID(), Labels: map[string]string{"app": "web"}},
	}
	pod.Spec.Container = api.Container{
		Image:   "docker.io/library/nginx:1",
		Ports:   map[string]api.Port{"http": "80"},
		Program: api.Program{Env: map[string]string{"A": "b", "LONGER_NAME": "and a longer value"}},
	}
	pod.Status = api.PodStatus{
		Phase:      api.PhaseRunning,
		IP:         "10.244.3.7",
		Containers: map[string]api.ContainerStatus{"main": {State: "running", Image: "sha256:0123456789abcdef"}},
	}

	for i := range n {
		pod.Meta.Name = fmt.Sprintf("web-%05d", i)
		pod.Spec.Node = fmt.Sprint("w", i%100)

		put := store.Put(Pods.Key("default", pod.Meta.Name), Marshal(pod))
		if _, err := st.Commit(b.Context(), store.Txn{Then: []store.Op{put}}); err != nil {
			b.Fatal(err)
		}
	}
}

// measureHeap returns the bytes of all live objects.
func measureHeap() uint64 {
	runtime.GC()

	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)

	return stats.HeapAlloc
}
