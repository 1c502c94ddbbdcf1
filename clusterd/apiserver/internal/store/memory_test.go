package store_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store/storetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) { testkit.Main(m) }

func TestMemory(t *testing.T) {
	storetest.Run(t, func(t *testing.T) store.Store {
		m := store.NewMemory()
		t.Cleanup(func() { _ = m.Close() })

		return m
	})
}

// TestMemoryInBubble checks that a watch of Memory is durably blocked, so that virtual time
// advances.
func TestMemoryInBubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := store.NewMemory()
		var seen []int64
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() {
			for b, err := range m.Watch(ctx, "/", 0) {
				if err != nil {
					t.Error(err)
				}

				seen = append(seen, b.Revision)
			}
		})
		wg.Go(func() {
			for range m.WatchLeadership(ctx) {
			}
		})
		synctest.Wait()

		for range 3 {
			time.Sleep(time.Hour)

			if _, err := m.Commit(ctx, store.Txn{Then: []store.Op{store.Put("/a", nil)}}); err != nil {
				t.Fatal(err)
			}

			synctest.Wait()
		}

		if len(seen) != 4 {
			t.Errorf("the watch returned the revisions %v, want 4", seen)
		}

		cancel()
		wg.Wait()
	})
}
