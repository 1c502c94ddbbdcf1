package reconcile

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) { testkit.Main(m) }

var nullLog = hclog.NewNullLogger()

// cluster is an API server in virtual time, with a cache that gets its changes a second late.
type cluster struct {
	*testing.T

	handler http.Handler
	pods    *client.Kind[*api.Pod]
	cache   *Cache
}

type lateFeed struct{ Feed }

func (f lateFeed) Next(ctx context.Context, after int64) (api.ChangeSet, error) {
	set, err := f.Feed.Next(ctx, after)
	return set, cmp.Or(err, wait.Sleep(ctx, time.Second))
}

func runCluster(t *testing.T, f func(cluster)) {
	synctest.Test(t, func(t *testing.T) {
		server, err := apiserver.Open(t.Context(), apiserver.Config{})
		if err != nil {
			t.Fatal(err)
		}

		handler := server.InProcess(apiserver.Identity{Role: apiserver.RoleSystem, Name: "test"})
		cache := NewCache(lateFeed{server.Feed()}, nullLog)

		var wg sync.WaitGroup
		wg.Go(func() { _ = server.Run(t.Context()) })
		wg.Go(func() { _ = cache.Run(t.Context()) })
		t.Cleanup(func() {
			wg.Wait()
			server.Close()
		})

		time.Sleep(5 * time.Second)
		f(cluster{T: t, handler: handler, pods: client.Of(client.InProcess(handler), api.Pods), cache: cache})
	})
}

func newPod(name string) *api.Pod {
	p := &api.Pod{Meta: api.Meta{Name: name, Namespace: "default"}}
	p.Spec.App = "web"
	p.Spec.Image = "nginx:1"

	return p
}

func (c cluster) must(pod *api.Pod, err error) *api.Pod {
	c.Helper()

	if err != nil {
		c.Fatal(err)
	}

	return pod
}

// start runs a loop, and enqueues one object.
func (c cluster) start(l Loop, ref api.Ref) {
	signal := wait.NewSignal()
	signal.Notify()
	l.Watch = append(l.Watch, Signal(signal, ref))

	go l.Run(c.Context(), c.cache, client.InProcess(c.handler), nullLog)
}

func TestPlanSeesOwnWrites(t *testing.T) {
	for name, losesAnswers := range map[string]bool{"answered": false, "answer lost": true} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(c cluster) {
				if server := c.handler; losesAnswers {
					c.handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
						server.ServeHTTP(httptest.NewRecorder(), r)
						http.Error(w, "connection lost", http.StatusBadGateway)
					})
				}

				var created atomic.Int64

				ensureOnePod := func(ctx context.Context, r *Request) (time.Duration, error) {
					if len(List(r.Snapshot, api.Pods, "")) > 0 {
						return 0, nil
					}

					_, err := client.Of(r.Client, api.Pods).Create(ctx, newPod(fmt.Sprint("web-", created.Add(1))))

					return time.Millisecond, err
				}
				c.start(Loop{Reconcile: ensureOnePod}, ref(""))
				time.Sleep(time.Minute)

				if got := created.Load(); got != 1 {
					c.Errorf("the loop has created %d pods, want 1", got)
				}
			})
		})
	}
}

func TestCommitRequiresUnchangedObject(t *testing.T) {
	create := func(c cluster) { c.must(c.pods.Create(c.Context(), newPod("a"))) }
	report := func(c cluster) {
		pod := newPod("a")
		pod.Status.Phase = api.PhaseRunning
		c.must(c.pods.PutStatus(c.Context(), pod))
	}
	nothing := func(cluster) {}

	for name, tc := range map[string]struct {
		seen, unseen              func(cluster)
		ignoresStatus, wantsError bool
	}{
		"unchanged":      {seen: create, unseen: nothing},
		"still absent":   {seen: nothing, unseen: nothing},
		"created":        {seen: nothing, unseen: create, ignoresStatus: true, wantsError: true},
		"status":         {seen: create, unseen: report, wantsError: true},
		"ignored status": {seen: create, unseen: report, ignoresStatus: true},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, func(c cluster) {
				tc.seen(c)
				time.Sleep(5 * time.Second)
				tc.unseen(c)

				result := make(chan error)
				commit := func(ctx context.Context, r *Request) (time.Duration, error) {
					other, _ := json.Marshal(newPod("b").WithKind(api.Pods.Name))
					result <- r.Commit(ctx, []api.BatchWrite{{Create: other}})

					return 0, nil
				}
				c.start(Loop{Reconcile: commit, IgnoresStatus: tc.ignoresStatus}, api.Pods.Ref("default", "a"))

				if err := <-result; (err != nil) != tc.wantsError || (err != nil) != api.Is(err, api.Precondition) {
					c.Errorf("got %v, want a failed precondition: %t", err, tc.wantsError)
				}
			})
		})
	}
}

func TestSubscriberGetsExistingObjectsAndChanges(t *testing.T) {
	runCluster(t, func(c cluster) {
		c.must(c.pods.Create(c.Context(), newPod("a")))
		time.Sleep(5 * time.Second)

		var got []string

		stop := c.cache.Subscribe(func(_ *Snapshot, changes Changes) {
			for was, is := range Changed(changes, api.Pods) {
				got = append(got, api.Deref(was).Meta.Name+">"+api.Deref(is).Meta.Name)
			}
		})

		b := c.must(c.pods.Create(c.Context(), newPod("b")))
		b.Status.Phase = api.PhaseRunning
		c.must(c.pods.PutStatus(c.Context(), b))
		c.must(nil, c.pods.Finalize(c.Context(), "default", "a", ""))
		time.Sleep(5 * time.Second)

		stop()
		c.must(c.pods.Create(c.Context(), newPod("c")))
		time.Sleep(5 * time.Second)

		if want := []string{">a", ">b", "b>b", "a>"}; !slices.Equal(got, want) {
			c.Errorf("got the changes %q, want %q", got, want)
		}
	})
}

func ref(name string) api.Ref { return api.Apps.Ref("default", name) }

// runLoop runs a loop with a source that drive controls.
func runLoop(t *testing.T, workers int, f Func, drive func(enqueue func(api.Ref))) {
	runCluster(t, func(c cluster) {
		signal := make(chan struct{})
		refs := make(chan api.Ref)
		source := OnSignal(signal, func(*Snapshot) []api.Ref { return []api.Ref{<-refs} })
		loop := Loop{Watch: []Source{source}, Reconcile: f, Workers: workers}

		go loop.Run(c.Context(), c.cache, client.InProcess(c.handler), nullLog)

		drive(func(ref api.Ref) {
			signal <- struct{}{}

			refs <- ref
		})
	})
}

func TestLoopRunsObjectOnlyOnceAtATime(t *testing.T) {
	var mu sync.Mutex
	running := map[api.Ref]int{}
	runs := map[api.Ref]int{}
	most := 0
	runLoop(t, 3, func(_ context.Context, r *Request) (time.Duration, error) {
		mu.Lock()

		running[r.Ref]++
		runs[r.Ref]++
		if running[r.Ref] > 1 {
			t.Errorf("%s is reconciled twice at the same time", r.Ref)
		}

		total := 0
		for _, n := range running {
			total += n
		}

		most = max(most, total)
		mu.Unlock()
		time.Sleep(time.Second)
		mu.Lock()
		running[r.Ref]--
		mu.Unlock()

		return 0, nil
	}, func(enqueue func(api.Ref)) {
		for range 10 {
			for _, name := range []string{"a", "b", "c", "d"} {
				enqueue(ref(name))
				enqueue(ref(name))
			}

			time.Sleep(100 * time.Millisecond)
		}

		time.Sleep(time.Minute)
	})

	for _, name := range []string{"a", "b", "c", "d"} {
		// Each object runs at least once after it was last enqueued. Earlier requests are
		// merged.
		if n := runs[ref(name)]; n < 1 || n > 4 {
			t.Errorf("%s ran %d times, want 1 to 4", name, n)
		}
	}

	if most != 3 {
		t.Errorf("%d objects at the same time, want 3", most)
	}
}

func TestLoopBackoff(t *testing.T) {
	var (
		at    []time.Duration
		start time.Time
	)

	runLoop(t, 1, func(_ context.Context, r *Request) (time.Duration, error) {
		at = append(at, time.Since(start))
		if len(at) == 4 {
			panic("a bug")
		}

		if len(at) < 6 {
			return 0, errors.New("not yet")
		}

		return 10 * time.Second, nil
	}, func(enqueue func(api.Ref)) {
		start = time.Now()
		enqueue(ref("a"))
		time.Sleep(30 * time.Second)
	})
	ms := func(n int) time.Duration { return time.Duration(n) * time.Millisecond }

	want := []time.Duration{0, ms(50), ms(150), ms(350), ms(750), ms(1550), ms(11550), ms(21550)}
	if !slices.Equal(at, want) {
		t.Errorf("ran at %v, want %v", at, want)
	}
}

func TestQueueKeepsEarliestTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newQueue(1, func(ref api.Ref) string { return ref.Name })
		now := time.Now()
		q.schedule(ref("late"), now.Add(time.Hour))
		q.schedule(ref("soon"), now.Add(2*time.Second))
		q.schedule(ref("late"), now.Add(time.Second)) // an earlier time replaces the old one
		q.schedule(ref("soon"), now.Add(time.Minute)) // a later time is ignored

		for _, want := range []string{"late", "soon"} {
			got, err := q.next(t.Context())
			if err != nil || got != ref(want) {
				t.Errorf("got %v, want %s", got, want)
			}

			q.done(got, 0)
		}

		if len(q.items) != 0 {
			t.Errorf("%d refs remain in the queue, want none", len(q.items))
		}

		if d := time.Since(now); d != 2*time.Second {
			t.Errorf("both refs were due after %s, want 2s", d)
		}
	})
}
