package client

import (
	"context"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// The delays of Retry start between 50 and 100 ms, and double up to between 2.5 and 5 s. The jitter keeps
// agents from returning together.
const (
	minRetryDelay = 75 * time.Millisecond
	maxRetryDelay = 3750 * time.Millisecond
	retryJitter   = 1.0 / 3
)

// stableAfter is how long an attempt must have run to end an outage.
const stableAfter = 5 * time.Second

// Retry calls do with exponential backoff until it succeeds or ctx ends. It calls failed
// after each failure. first is true for the first failure of an outage, which is worth a
// warning; do must have run for more than five seconds to end an outage.
func Retry(ctx context.Context, do func(context.Context) error, failed func(err error, first bool)) {
	retry := newEndlessRetry(failed)

	for ctx.Err() == nil {
		err := do(ctx)
		if err == nil {
			return
		}

		_ = retry(ctx, err) // it fails only after ctx has ended
	}
}

// newEndlessRetry returns the policy of Retry: it retries every error until ctx ends.
func newEndlessRetry(failed func(err error, first bool)) retryFunc {
	delays := wait.Backoff{Min: minRetryDelay, Max: maxRetryDelay, Jitter: retryJitter}

	var attemptStart time.Time // zero during the first attempt

	return func(ctx context.Context, err error) error {
		if ctx.Err() != nil {
			return ctx.Err()
		}

		isFirst := attemptStart.IsZero() || time.Since(attemptStart) > stableAfter
		if isFirst {
			delays.Reset()
		}

		failed(err, isFirst)

		err = delays.Sleep(ctx)
		attemptStart = time.Now()

		return err
	}
}
