package client

import (
	"context"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// Backoff paces a loop that polls the cluster. After an error, Wait decides whether to
// retry: an expired token or a missing permission ends the loop at once, a restarting
// server does not. The zero value retries forever and reports nothing.
type Backoff struct {
	// Report is called once per outage, after reportAfter.
	Report func(why error)
	// GiveUpAfter is how long an outage may last before Wait returns an error. 0 means no limit.
	GiveUpAfter time.Duration

	delays      wait.Backoff
	outageStart time.Time // zero while the cluster responds
	isReported  bool      // Report was called during this outage
}

// OutageLimit is how long an apply or a command waits for a cluster that does not respond. A restart of its servers is
// shorter.
const OutageLimit = 5 * time.Minute

const (
	minPollDelay = 100 * time.Millisecond
	maxPollDelay = 3 * time.Second
	reportAfter  = 3 * time.Second
)

// Reset ends the current outage. Call it after each response.
func (b *Backoff) Reset() {
	b.delays = wait.Backoff{}
	b.endOutage()
}

// endOutage is Reset, except that the delay keeps growing. It is for a cluster that responds while a watch may keep
// failing.
func (b *Backoff) endOutage() {
	b.outageStart = time.Time{}
	b.isReported = false
}

// Wait sleeps and returns nil if the caller should retry. Otherwise it returns the reason
// not to: err itself, or the error of ctx, combined with err during an outage.
func (b *Backoff) Wait(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return b.endError(ctx, err)
	}

	if !api.IsTransient(err) {
		return err
	}

	if b.outageStart.IsZero() {
		b.outageStart = time.Now()
	}

	outage := time.Since(b.outageStart)
	if b.GiveUpAfter > 0 && outage >= b.GiveUpAfter {
		return fmt.Errorf("no response from the cluster for %s: %w", outage.Round(time.Second), err)
	}

	if outage >= reportAfter && !b.isReported && b.Report != nil {
		b.isReported = true
		b.Report(err)
	}

	// The bounds are set here, so that the zero value works.
	b.delays.Min = minPollDelay
	b.delays.Max = maxPollDelay

	if b.delays.Sleep(ctx) != nil {
		return b.endError(ctx, err)
	}

	return nil
}

// endError returns the error of ctx. During an outage it adds since when the cluster has
// not responded, because the caller's information is that old.
func (b *Backoff) endError(ctx context.Context, err error) error {
	isLongOutage := !b.outageStart.IsZero() && time.Since(b.outageStart) >= reportAfter
	// CodeOf also returns Internal for the error of the context itself, which would then be there twice.
	if !isLongOutage || api.CodeOf(err) == api.Internal {
		return ctx.Err()
	}

	since := b.outageStart.UTC().Format("15:04:05 MST")

	return fmt.Errorf("%w; no response from the cluster since %s: %w", ctx.Err(), since, err)
}
