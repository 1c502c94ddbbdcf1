//go:build linux

package main

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestSlowActionsDoNotReduceTheLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()

		failures := runLoads(t.Context(), 10*time.Second, load{time.Second, func(_ context.Context, i int) error {
			if got, want := time.Since(began), time.Duration(i)*time.Second; got != want {
				t.Errorf("action %d: got a start after %s, want %s", i, got, want)
			}

			time.Sleep(time.Minute)

			return errors.New("too slow")
		}})
		if len(failures) != 10 {
			t.Errorf("got %d failures, want 10", len(failures))
		}
	})
}
