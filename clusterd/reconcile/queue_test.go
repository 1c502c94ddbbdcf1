package reconcile

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

func TestNamespaceGetsOnlyItsShareOfWorkers(t *testing.T) {
	q := newQueue(2, func(ref api.Ref) string { return ref.Namespace })
	due := time.Now().Add(-time.Minute)

	for _, name := range []string{"a", "b", "c", "d"} {
		q.schedule(api.Routes.Ref("slow", name), due)
	}

	q.schedule(api.Routes.Ref("shop", "web"), due)

	wantTaken := func(want ...string) {
		t.Helper()

		var got []string
		for ref, delay := q.takeDue(); delay == 0; ref, delay = q.takeDue() {
			got = append(got, ref.Name)
		}

		if !slices.Equal(got, want) {
			t.Fatalf("workers got %v, want %v", got, want)
		}
	}

	wantTaken("a", "web", "b")

	q.schedule(api.Routes.Ref("slow", "d"), due) // it keeps its place
	wantTaken()

	q.done(api.Routes.Ref("slow", "a"), 0)
	wantTaken("c")

	q.done(api.Routes.Ref("slow", "b"), 0)
	wantTaken("d")
}

// A team with many slow objects, even in many previews, delays all objects of another team by at most one of its own.
func TestLoopsAreFairByDefault(t *testing.T) {
	for workers, wantWithin := range map[int]time.Duration{0: 11 * time.Second, 4: time.Second} {
		runCluster(t, func(c cluster) {
			namespaces := client.Of(client.InProcess(c.handler), api.Namespaces)
			create := func(name string, spec api.NamespaceSpec) {
				namespace := &api.Namespace{Meta: api.Meta{Name: name}, Spec: spec}
				if _, err := namespaces.Put(c.Context(), namespace); err != nil {
					c.Fatal(err)
				}
			}

			create("pr", api.NamespaceSpec{Previews: &api.Previews{}, Quota: &api.Quota{}})

			var slow, fast []api.Ref

			for i := range 10 {
				name := fmt.Sprint("pr-", i)
				create(name, api.NamespaceSpec{PreviewOf: "pr"})

				slow = append(slow, api.Apps.Ref(name, "web"))
				fast = append(fast, api.Apps.Ref("shop", name))
			}

			time.Sleep(5 * time.Second)

			var started, served atomic.Int64

			signal := wait.NewSignal()
			signal.Notify()

			loop := Loop{
				Workers: workers,
				Watch:   []Source{OnSignal(signal, func(*Snapshot) []api.Ref { return slices.Concat(slow, fast) })},
				Reconcile: func(ctx context.Context, r *Request) (time.Duration, error) {
					if r.Ref.Namespace == "shop" {
						served.Add(1)
						return 0, nil
					}

					started.Add(1)

					return 0, wait.Sleep(ctx, 10*time.Second)
				},
			}
			go loop.Run(c.Context(), c.cache, client.InProcess(c.handler), nullLog)

			time.Sleep(wantWithin)

			if served.Load() != 10 || started.Load() < int64(workers) {
				c.Errorf("%d workers: got %d fast and %d slow objects, want 10, and a slow one for each worker",
					workers, served.Load(), started.Load())
			}
		})
	}
}
