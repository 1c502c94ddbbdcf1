//go:build linux

package process

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestAgentWaitsWhileAnEdgeServes(t *testing.T) {
	for name, test := range map[string]struct {
		servesFor, wantAfter time.Duration
		want                 error
	}{
		"it hangs":                 {0, answerTimeout, context.DeadlineExceeded},
		"it stops during the call": {time.Second, answerTimeout, context.DeadlineExceeded},
		"it stops later":           {20 * time.Second, 30 * time.Second, context.DeadlineExceeded},
		"it keeps serving":         {time.Hour, time.Minute, errOnlyServing},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				countWritten := func() uint64 { return 1 + uint64(min(time.Since(start), test.servesFor)) }

				err := awaitFailure(t.Context(), answerTimeout, countWritten)
				if after := time.Since(start); !errors.Is(err, test.want) || after != test.wantAfter {
					t.Errorf("got %v after %s, want %v after %s", err, after, test.want, test.wantAfter)
				}
			})
		})
	}
}
