package reconcile

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) { testkit.Main(m) }

var nullLog = hclog.NewNullLogger()

// bubble runs f with an API server on a memory store, in virtual time.
func bubble(t *testing.T, f func(ctx context.Context, h http.Handler)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())

		s, err := apiserver.Open(ctx, apiserver.Config{})
		if err != nil {
			t.Fatal(err)
		}

		ended := make(chan struct{})

		go func() {
			_ = s.Run(ctx)
			close(ended)
		}()
		f(ctx, s.InProcess(apiserver.Identity{Role: apiserver.RoleSystem, Name: "test"}))
		cancel()
		<-ended
		s.Close()
	})
}

func newPod(name string) *api.Pod {
	p := &api.Pod{Meta: api.Meta{Name: name, Namespace: "default"}}
	p.Spec.App = "web"
	p.Spec.Image = "nginx:1"

	return p
}

func names(pods []*api.Pod) (out []string) {
	for _, p := range pods {
		out = append(out, p.Meta.Name)
	}

	return out
}

func TestCacheFollows(t *testing.T) {
	bubble(t, func(ctx context.Context, h http.Handler) {
		c := client.InProcess(h)
		pods := client.Of(c, api.Pods)
		create := func(name string) *api.Pod {
			p, err := pods.Create(ctx, newPod(name))
			if err != nil {
				t.Fatal(err)
			}

			return p
		}

		create("a")
		cache := NewCache(c, api.Pods, nullLog)
		var calls []string
		cache.OnChange(func(was, is *api.Pod) {
			switch {
			case was == nil:
				calls = append(calls, "+"+is.Meta.Name)
			case is == nil:
				calls = append(calls, "-"+was.Meta.Name)
			default:
				calls = append(calls, "~"+is.Meta.Name)
			}
		})
		run, stop := context.WithCancel(ctx)
		done := make(chan struct{})

		go func() {
			_ = cache.Run(run)
			close(done)
		}()

		if err := cache.WaitForSync(ctx); err != nil {
			t.Fatal(err)
		}

		b := create("b")
		if err := cache.WaitForRevision(ctx, b.Meta.Revision); err != nil {
			t.Fatal(err)
		}

		if got := names(cache.By("app", "default", "web")); !slices.Equal(got, []string{"a", "b"}) {
			t.Errorf("By returned %v, want [a b]", got)
		}

		if got := cache.By("app", "other", "web"); len(got) != 0 {
			t.Errorf("By returned objects of another namespace: %v", names(got))
		}

		b.Status.Phase = api.PhaseRunning
		if _, err := pods.PutStatus(ctx, b); err != nil {
			t.Fatal(err)
		}

		if err := pods.Finalize(ctx, "default", "a", ""); err != nil {
			t.Fatal(err)
		}

		synctest.Wait()

		if cache.Get("default", "a") != nil || cache.Get("default", "b").Status.Phase != api.PhaseRunning ||
			len(cache.List()) != 1 {
			t.Errorf("List returned %v, want only the running pod b", names(cache.List()))
		}

		if want := []string{"+a", "+b", "~b", "-a"}; !slices.Equal(calls, want) {
			t.Errorf("handler calls: %v, want %v", calls, want)
		}

		// A new handler gets all existing objects.
		late := 0
		cache.OnChange(func(was, is *api.Pod) { late++ })()
		create("c")
		synctest.Wait()

		if late != 1 {
			t.Errorf("a removed handler was called %d times, want once, for the existing pod", late)
		}

		stop()
		<-done
	})
}

// TestIndexWithManyValues compares indexes with a scan of all objects. One index is added
// before the objects, the other one afterwards.
func TestIndexWithManyValues(t *testing.T) {
	letters := func(p *api.Pod) (out []string) {
		for _, r := range p.Meta.Labels["letters"] {
			out = append(out, string(r))
		}

		return out
	}

	rapid.Check(t, func(t *rapid.T) {
		cache := NewCache(client.InProcess(http.NotFoundHandler()), api.Pods, nullLog)
		cache.AddIndex("early", letters)

		for i := range rapid.IntRange(1, 30).Draw(t, "changes") {
			p := newPod(rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "name"))
			if rapid.Bool().Draw(t, "remove") {
				newReflector(cache).remove(id{p.Meta.Namespace, p.Meta.Name})
				continue
			}

			p.Meta.Revision = int64(i + 1)
			p.Meta.Labels = map[string]string{
				"letters": rapid.SampledFrom([]string{"", "x", "y", "xy", "yy"}).Draw(t, "letters"),
			}

			newReflector(cache).apply(p, p.Meta.Revision)
		}

		cache.AddIndex("late", letters)

		for _, letter := range []string{"x", "y"} {
			var want []*api.Pod
			for _, p := range cache.List() {
				if slices.Contains(letters(p), letter) {
					want = append(want, p)
				}
			}

			for _, index := range []string{"early", "late"} {
				if got := cache.By(index, "", letter); !slices.Equal(got, want) {
					t.Fatalf("%s index of %s: %v, want %v", index, letter, names(got), names(want))
				}

				if got := slices.Collect(cache.AllBy(index, letter)); len(got) != len(want) {
					t.Fatalf("%s index yields %v for %s, want %v", index, names(got), letter, names(want))
				}
			}
		}
	})
}

// TestUnknownIndexPanics checks that a misspelled or missing index is not taken for one without objects.
func TestUnknownIndexPanics(t *testing.T) {
	defer func() {
		if recover() == nil {
			t.Error("a lookup in an index that does not exist did not panic")
		}
	}()

	NewCache(nil, api.Volumes, nullLog).By("app", "default", "web")
}

// TestCacheRejectsOlderList checks a list from a server that lags behind, which can happen
// after a watch ends. Objects that are missing there must not look deleted (kubernetes#59848).
func TestCacheRejectsOlderList(t *testing.T) {
	cache := NewCache(client.InProcess(http.NotFoundHandler()), api.Pods, nullLog)

	a := newPod("a")
	b := newPod("b")
	a.Meta.Revision = 3
	b.Meta.Revision = 7

	if err := newReflector(cache).replace([]*api.Pod{a, b}, 8); err != nil {
		t.Fatal(err)
	}

	if err := newReflector(cache).replace([]*api.Pod{a}, 5); !api.Is(err, api.Unready) {
		t.Errorf("an older list: got %v, want api.Unready", err)
	}

	if got := names(cache.List()); !slices.Equal(got, []string{"a", "b"}) {
		t.Errorf("the cache contains %v, want [a b]", got)
	}
}

// TestCacheFollowsRestore checks a newer list with an earlier state of an object, which a restored store has.
func TestCacheFollowsRestore(t *testing.T) {
	cache := NewCache(client.InProcess(http.NotFoundHandler()), api.Pods, nullLog)

	for _, list := range []struct{ pod, store int64 }{{pod: 7, store: 8}, {pod: 3, store: 1000}} {
		pod := newPod("a")
		pod.Meta.Revision = list.pod

		if err := newReflector(cache).replace([]*api.Pod{pod}, list.store); err != nil {
			t.Fatal(err)
		}

		if got := cache.List()[0].Meta.Revision; got != list.pod {
			t.Errorf("after the list at %d the pod has revision %d, want %d", list.store, got, list.pod)
		}
	}
}

// TestCacheListsAgain checks that a list after an interrupted watch finds all changes,
// including deletions, and does not report unchanged objects.
func TestCacheListsAgain(t *testing.T) {
	bubble(t, func(ctx context.Context, h http.Handler) {
		var broken atomic.Bool
		cut := func() {}
		var mu sync.Mutex
		c := client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Get("watch") != "" {
				if broken.Load() {
					http.Error(w, "gone", http.StatusGone)
					return
				}

				ctx, cancel := context.WithCancel(r.Context())
				mu.Lock()
				cut = cancel
				mu.Unlock()
				r = r.WithContext(ctx)
			}

			if broken.Load() && r.Method == http.MethodGet {
				http.Error(w, "down", http.StatusServiceUnavailable)
				return
			}

			h.ServeHTTP(w, r)
		}))

		pods := client.Of(c, api.Pods)
		for _, name := range []string{"a", "b"} {
			if _, err := pods.Create(ctx, newPod(name)); err != nil {
				t.Fatal(err)
			}
		}

		cache := NewCache(c, api.Pods, nullLog)
		calls := map[string]int{}
		cache.OnChange(func(was, is *api.Pod) {
			if is == nil {
				calls["-"+was.Meta.Name]++
			} else {
				calls[is.Meta.Name]++
			}
		})
		run, stop := context.WithCancel(ctx)
		done := make(chan struct{})

		go func() {
			_ = cache.Run(run)
			close(done)
		}()

		if err := cache.WaitForSync(ctx); err != nil {
			t.Fatal(err)
		}

		synctest.Wait()

		broken.Store(true)
		mu.Lock()
		cut()
		mu.Unlock()

		if err := pods.Finalize(ctx, "default", "a", ""); err != nil {
			t.Fatal(err)
		}

		if _, err := pods.Create(ctx, newPod("c")); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Minute)

		if cache.Get("default", "c") != nil {
			t.Fatal("the cache is up to date without a watch")
		}

		broken.Store(false)
		time.Sleep(3 * time.Second)

		if got := names(cache.List()); !slices.Equal(got, []string{"b", "c"}) {
			t.Errorf("the cache contains %v, want [b c]", got)
		}

		if want := "map[-a:1 a:1 b:1 c:1]"; fmt.Sprint(calls) != want {
			t.Errorf("handler calls: %v, want %s", calls, want)
		}

		stop()
		<-done
	})
}

func TestWaitForRevisionStopsWithContext(t *testing.T) {
	cache := NewCache(client.InProcess(http.NotFoundHandler()), api.Pods, nullLog)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	if err := cache.WaitForRevision(ctx, 5); !errors.Is(err, context.Canceled) {
		t.Errorf("WaitForRevision returned %v, want %v", err, context.Canceled)
	}
}

func ref(name string) api.Ref { return api.Apps.Ref("default", name) }

// runLoop runs a loop with a source that drive controls.
func runLoop(t *testing.T, workers int, f Func, drive func(enqueue func(api.Ref))) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		var enqueue func(api.Ref)
		src := Source{
			synced:    func(context.Context) error { return nil },
			subscribe: func(e func(api.Ref)) func() { enqueue = e; return func() {} },
		}

		done := make(chan struct{})

		go func() {
			_ = Loop{Name: "test", Watch: []Source{src}, Reconcile: f, Workers: workers}.Run(ctx, nullLog)
			close(done)
		}()

		synctest.Wait()
		drive(enqueue)
		cancel()
		<-done
	})
}

func TestLoopRunsObjectOnlyOnceAtATime(t *testing.T) {
	var mu sync.Mutex
	running := map[api.Ref]int{}
	runs := map[api.Ref]int{}
	most := 0
	runLoop(t, 3, func(ctx context.Context, r api.Ref) (time.Duration, error) {
		mu.Lock()

		running[r]++
		runs[r]++
		if running[r] > 1 {
			t.Errorf("%s is reconciled twice at the same time", r)
		}

		total := 0
		for _, n := range running {
			total += n
		}

		most = max(most, total)
		mu.Unlock()
		time.Sleep(time.Second)
		mu.Lock()
		running[r]--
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

	runLoop(t, 1, func(ctx context.Context, r api.Ref) (time.Duration, error) {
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
		q := newQueue(0)
		now := time.Now()
		q.add(ref("late"), now.Add(time.Hour))
		q.add(ref("soon"), now.Add(2*time.Second))
		q.add(ref("late"), now.Add(time.Second)) // an earlier time replaces the old one
		q.add(ref("soon"), now.Add(time.Minute)) // a later time is ignored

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

func newReflector(cache *Cache[*api.Pod]) *reflector[*api.Pod] {
	return &reflector[*api.Pod]{cache: cache}
}
