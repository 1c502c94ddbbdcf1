package client

import (
	"context"
	"math/rand/v2"
	"time"
)

// Limits of the backoff of Retry.
const (
	minRetryDelay = 100 * time.Millisecond
	maxRetryDelay = 5 * time.Second
)

// Retry calls do with exponential backoff until it succeeds or ctx ends. It calls failed
// after each failure. first is true for the first failure of an outage, which is worth a
// warning; do must have run for more than maxRetryDelay to end an outage.
func Retry(ctx context.Context, do func(context.Context) error, failed func(err error, first bool)) {
	wait := minRetryDelay
	for ctx.Err() == nil {
		began := time.Now()

		err := do(ctx)
		if err == nil || ctx.Err() != nil {
			return
		}

		if time.Since(began) > maxRetryDelay {
			wait = minRetryDelay
		}

		failed(err, wait == minRetryDelay)

		select {
		case <-ctx.Done():
		case <-time.After(wait/2 + rand.N(wait/2)): // jitter, so that agents do not return together
		}

		wait = min(2*wait, maxRetryDelay)
	}
}
