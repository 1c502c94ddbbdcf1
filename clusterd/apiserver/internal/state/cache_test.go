package state

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) { testkit.Main(m) }

// runCache runs a cache over a store in memory, and a committer of server s1, until stop is
// called.
func runCache(t *testing.T) (c *Cache, committer *Committer, stop func()) {
	c = NewCache(store.NewMemory(), hclog.NewNullLogger())
	committer = NewCommitter(c, "s1")
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = c.Run(ctx) })
	running.Go(func() { committer.Run(ctx) })

	return c, committer, func() {
		cancel()
		running.Wait()
		c.store.Close()
	}
}

// TestCacheEqualsStore checks that after any sequence of changes, the cache has the same
// objects and indexes as a cache that loads the store again.
func TestCacheEqualsStore(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		st := store.NewMemory()
		defer st.Close()

		cache := NewCache(st, hclog.NewNullLogger())
		ctx, cancel := context.WithCancel(context.Background())
		var running sync.WaitGroup
		running.Go(func() { _ = cache.Run(ctx) })
		defer running.Wait()
		defer cancel()

		for i := range rapid.IntRange(1, 40).Draw(t, "changes") {
			var txn store.Txn
			for _, n := range rapid.SliceOfNDistinct(rapid.IntRange(0, 9), 1, 4, rapid.ID).Draw(t, "pods") {
				key := Pods.Key("default", fmt.Sprint("p", n))
				switch rapid.IntRange(0, 4).Draw(t, "what") {
				case 0:
					txn.Then = append(txn.Then, store.Delete(key))
				case 1:
					txn.Then = append(txn.Then, store.Put(key, []byte(`not JSON`)))
				default:
					node := rapid.SampledFrom([]string{"", "w1", "w2"}).Draw(t, "node")
					phase := rapid.SampledFrom([]api.Phase{
						api.PhasePending, api.PhaseRunning, api.PhaseFailed,
					}).Draw(t, "phase")
					txn.Then = append(txn.Then, store.Put(key, fmt.Appendf(nil,
						`{"kind":"Pod","meta":{"name":"p%d","namespace":"default"},`+
							`"spec":{"image":"n:1","cpu":"%dm","node":%q},"status":{"phase":%q}}`,
						n, i, node, phase)))
				}
			}

			if _, err := st.Commit(ctx, txn); err != nil {
				t.Fatal(err)
			}
		}

		have, err := cache.Latest(ctx)
		if err != nil {
			t.Fatal(err)
		}

		// A reload takes the last readable version of an object from the previous snapshot.
		fresh := NewCache(st, hclog.NewNullLogger())
		fresh.current.Store(have)

		if _, err := fresh.load(ctx); err != nil {
			t.Fatal(err)
		}

		if a, b := dump(have), dump(fresh.Current()); !slices.Equal(a, b) {
			t.Fatalf("the cache has\n%s\nthe store\n%s", strings.Join(a, "\n"), strings.Join(b, "\n"))
		}
	})
}

// dump renders a snapshot, indexes included.
func dump(s *Snapshot) (out []string) {
	s.objects.Ascend(func(o *Object) bool {
		out = append(out, o.Key+" "+strconv.FormatInt(o.Meta.Revision, 10)+" "+string(o.Body))
		return true
	})
	s.indexes.Ascend(func(e indexEntry) bool {
		out = append(out, fmt.Sprintf("%q %s %d", e.name, e.object.Key, e.object.Meta.Revision))
		return true
	})
	s.loads.Ascend(func(n NodeLoad) bool {
		out = append(out, fmt.Sprintf("%s takes %+v", n.Node, n.Load))
		return true
	})

	for _, key := range slices.Sorted(maps.Keys(s.unreadable)) {
		out = append(out, fmt.Sprintf("%s is unreadable at %d", key, s.RevisionOf(key)))
	}

	return append(out, strconv.FormatInt(s.Revision, 10))
}

// TestReloadExpiresWatchers checks that watchers must list again after a load, because the cache
// does not know what has changed before it.
func TestReloadExpiresWatchers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _, stop := runCache(t)
		defer stop()

		synctest.Wait()

		w, ok := c.Watch(Selector{Kind: Apps}, c.Revision())
		if !ok {
			t.Fatal("the watch did not start")
		}

		defer w.Close()

		if events, _, isExpired := w.Take(); isExpired || len(events) != 1 || events[0].Kind != api.EventBookmark {
			t.Fatalf("a new watch has the events %v, expired: %t; want one bookmark", events, isExpired)
		}

		if _, err := c.load(t.Context()); err != nil {
			t.Fatal(err)
		}

		<-w.Ready

		if _, _, isExpired := w.Take(); !isExpired {
			t.Error("the watch continues after a reload")
		}
	})
}
