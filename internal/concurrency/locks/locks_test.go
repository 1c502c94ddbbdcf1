package locks

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyTheSameKeyWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Set

		time.AfterFunc(time.Minute, s.Lock("a"))
		s.Lock("b")

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		if _, err := s.LockContext(ctx, "a"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("while the key is locked: got %v, want %v", err, context.DeadlineExceeded)
		}

		unlock, err := s.LockContext(t.Context(), "a")
		if err != nil {
			t.Fatalf("after the unlock: got %v, want the lock", err)
		}

		unlock()

		if len(s.byKey) != 1 {
			t.Errorf("got %d keys, want only the locked one", len(s.byKey))
		}
	})
}
