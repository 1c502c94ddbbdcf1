package client

import (
	"context"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Backoff paces a loop that polls the cluster. After an error, Wait decides whether to
// retry: an expired token or a missing permission ends the loop at once, a restarting
// server does not. The zero value retries forever and reports nothing.
type Backoff struct {
	// Report is called once per outage, after reportAfter.
	Report func(why error)
	// GiveUpAfter is how long an outage may last before Wait returns an error. 0 means no
	// limit.
	GiveUpAfter time.Duration

	wait     time.Duration
	since    time.Time // start of the current outage; zero while the cluster responds
	reported bool
}

const (
	minPollDelay = 100 * time.Millisecond
	maxPollDelay = 3 * time.Second
	reportAfter  = 3 * time.Second
)

// Reset ends the current outage. Call it after each response.
func (b *Backoff) Reset() {
	b.wait = 0
	b.since = time.Time{}
	b.reported = false
}

// Wait sleeps and returns nil if the caller should retry. Otherwise it returns the reason
// not to: err itself, or the error of ctx, combined with err during an outage.
func (b *Backoff) Wait(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return b.endError(ctx, err)
	case !api.IsTransient(err):
		return err
	case b.since.IsZero():
		b.since = time.Now()
	}

	outage := time.Since(b.since)
	if b.GiveUpAfter > 0 && outage >= b.GiveUpAfter {
		return fmt.Errorf("no response from the cluster for %s: %w", outage.Round(time.Second), err)
	}

	if outage >= reportAfter && !b.reported && b.Report != nil {
		b.reported = true
		b.Report(err)
	}

	b.wait = min(max(2*b.wait, minPollDelay), maxPollDelay)
	select {
	case <-ctx.Done():
		return b.endError(ctx, err)
	case <-time.After(b.wait):
		return nil
	}
}

// endError returns the error of ctx. During an outage it adds since when the cluster has
// not responded, because the caller's information is that old.
func (b *Backoff) endError(ctx context.Context, err error) error {
	if b.since.IsZero() || time.Since(b.since) < reportAfter || api.CodeOf(err) == api.Internal {
		return ctx.Err()
	}

	return fmt.Errorf("%w; no response from the cluster since %s: %w",
		ctx.Err(), b.since.UTC().Format("15:04:05 MST"), err)
}

// Follow calls visit with each state of one object, beginning with o, until visit returns
// true. If the object is deleted, Follow calls visit with the zero value and returns nil.
// It reconnects with the backoff b, and returns the error of b.Wait.
func (r *Kind[O]) Follow(ctx context.Context, o O, b *Backoff, visit func(O) bool) error {
	if visit(o) {
		return nil
	}

	var none O
	meta := o.GetMeta()
	for from := meta.Revision; ; {
		var broke error
		for ev, err := range r.Watch(ctx, meta.Namespace, nil, from) {
			if err != nil {
				broke = err
				break
			}

			b.Reset()

			from = max(from, ev.ResumeFrom())
			if ev.Object.IsNil() || ev.Object.GetMeta().Name != meta.Name {
				continue
			}

			now := ev.Object
			if ev.Type == api.EventDelete {
				now = none
			}

			if visit(now) {
				return nil
			}
		}

		if err := b.Wait(ctx, broke); err != nil {
			return err
		}

		now, err := r.Get(ctx, meta.Namespace, meta.Name)
		switch {
		case api.Is(err, api.NotFound):
			visit(none)
			return nil
		case err != nil:
			if err := b.Wait(ctx, err); err != nil {
				return err
			}

			continue
		}

		b.since = time.Time{}
		b.reported = false // b.wait keeps growing while only the watch fails

		from = now.GetMeta().Revision
		if visit(now) {
			return nil
		}
	}
}
