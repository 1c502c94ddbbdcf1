package basicauth

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// newSlowChecker returns a checker with one worker, for which a hash is the password and takes a second.
func newSlowChecker() (_ *Checker, hashes *atomic.Int64) {
	hashes = new(atomic.Int64)

	c := NewChecker(1, 200)
	c.compare = func(hash, password []byte) error {
		hashes.Add(1)
		time.Sleep(time.Second)

		if !slices.Equal(hash, password) {
			return errors.New("wrong password")
		}

		return nil
	}

	return c, hashes
}

func TestCorrectPasswordIsHashedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, hashes := newSlowChecker()
		users := NewUsers(map[string]string{"ann": "secret"})

		check := func(user, password string, want bool) {
			got, err := c.Check(t.Context(), users, user, password, "shop", netip.Addr{})
			if got != want || err != nil {
				t.Errorf("%s with %s: got %v (%v), want %v", user, password, got, err, want)
			}
		}

		var requests sync.WaitGroup
		for range 20 {
			requests.Go(func() { check("ann", "secret", true) })
		}

		requests.Wait()
		check("ann", "wrong", false)
		check("bob", "secret", false)
		check("ann", "secret", true)

		if got := hashes.Load(); got != 3 {
			t.Errorf("got %d hashes, want one for the correct password, and one for each refusal", got)
		}
	})
}

func TestFloodDelaysOtherNamespacesByOneHash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, hashes := newSlowChecker()
		users := NewUsers(map[string]string{"ann": "secret"})

		ctx, cancel := context.WithTimeout(t.Context(), 9500*time.Millisecond)
		defer cancel()

		var flood sync.WaitGroup
		for i := range 100 {
			flood.Go(
				func() { _, _ = c.Check(ctx, users, "ann", "guess", "blog", netip.AddrFrom4([4]byte{3: byte(i)})) },
			)
		}

		synctest.Wait()

		began := time.Now()
		isCorrect, _ := c.Check(ctx, users, "ann", "secret", "shop", netip.Addr{})

		if took := time.Since(began); !isCorrect || took > 2*time.Second {
			t.Errorf("got %v after %s, want a login after two hashes", isCorrect, took)
		}

		flood.Wait()

		if got := hashes.Load(); got > 10 {
			t.Errorf("got %d hashes in the time of 10, want one at a time", got)
		}
	})
}

func TestFloodCannotMakeAllRequestsWait(t *testing.T) {
	for name, c := range map[string]struct{ clients, want int }{"one client": {1, 40}, "many clients": {250, 100}} {
		synctest.Test(t, func(t *testing.T) {
			checker, _ := newSlowChecker()
			users := NewUsers(map[string]string{"ann": "secret"})

			var flood sync.WaitGroup
			var open atomic.Int64

			for i := range 250 {
				open.Add(1)
				flood.Go(func() {
					defer open.Add(-1)

					client := netip.AddrFrom4([4]byte{3: byte(i % c.clients)})
					_, _ = checker.Check(t.Context(), users, "ann", "guess", "blog", client)
				})
				synctest.Wait()
			}

			if got := int(open.Load()) - 1; got != c.want {
				t.Errorf("%s: got %d waiting requests, want %d", name, got, c.want)
			}

			isCorrect, err := checker.Check(t.Context(), users, "ann", "secret", "shop", netip.Addr{})
			if !isCorrect {
				t.Errorf("%s: got %v in another namespace, want a login", name, err)
			}

			flood.Wait()
		})
	}
}
