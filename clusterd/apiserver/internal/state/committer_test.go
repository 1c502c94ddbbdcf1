package state

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

// TestStopWithReservedWrites checks that a server that stops does not wait for the keys that another
// server has reserved.
func TestStopWithReservedWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, committer, stop := runCache(t)
		key := GuardPrefix + "x"

		_, err := c.store.Commit(t.Context(), store.Txn{
			Then: []store.Op{store.Put(reservationPrefix+"s2", Marshal([]string{key}))},
		})
		if err != nil {
			t.Fatal(err)
		}

		synctest.Wait()
		written := make(chan error, 1)
		go func() {
			_, err := committer.Commit(t.Context(), Caller{}, func(t *Txn) error {
				t.Set(key, nil)
				return nil
			})
			written <- err
		}()
		time.Sleep(reservationTime / 2)
		began := time.Now()
		stop()

		if err := <-written; !errors.Is(err, errStopping) {
			t.Errorf("the write returned %v, want %v", err, errStopping)
		}

		if took := time.Since(began); took > 0 {
			t.Errorf("the committer stopped after %s, want at once", took)
		}
	})
}

// TestContestedKeysExpire checks that keys are contested for some time after a conflict, and cost
// nothing later.
func TestContestedKeysExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c contestedKeys
		c.add([]store.Compare{{Key: "a"}})
		time.Sleep(contestedTime / 2)
		c.add([]store.Compare{{Key: "b"}})
		check := func(key string, want bool) {
			t.Helper()

			if got := c.includesAny(map[string]int64{"other": 1, key: 1}); got != want {
				t.Errorf("%s is contested: %t, want %t", key, got, want)
			}
		}
		check("a", true)
		check("b", true)
		check("c", false)
		time.Sleep(contestedTime / 2)
		check("a", false)
		check("b", true)
		time.Sleep(contestedTime / 2)
		check("b", false)

		if c.expires != nil {
			t.Errorf("%d keys remain after all have expired", len(c.expires))
		}
	})
}
