package demand

import (
	"context"
	"sync"
	"time"
)

// WakeInterval is the time after which a wake is repeated while requests still wait. A wake asks the servers to start
// an app that is asleep, that is, scaled to zero. The first one may have found no server, or an app that was not asleep
// yet.
const WakeInterval = time.Second

// Waitlist holds requests while a service has no pod. The zero value holds none.
type Waitlist struct {
	mu      sync.Mutex
	release chan struct{} // closed to release the requests; nil while holding is off
	waiting int
	askedAt time.Time
	since   time.Time // when the first request came that has to wait for release; zero if none has
}

// SetHolding starts to hold requests, or releases all of them.
func (w *Waitlist) SetHolding(isHolding bool) {
	w.mu.Lock()
	defer w.mu.Unlock()

	switch {
	case isHolding && w.release == nil:
		w.release = make(chan struct{})
		w.askedAt = time.Time{}
	case !isHolding && w.release != nil:
		close(w.release)
		w.release = nil
		w.since = time.Time{}
	}
}

// IsHolding reports whether Wait would block.
func (w *Waitlist) IsHolding() bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	return w.release != nil
}

// Wait blocks until the requests are released, or ctx ends. It calls notify if the caller is the first to wait.
func (w *Waitlist) Wait(ctx context.Context, notify func()) {
	w.mu.Lock()
	release := w.release
	w.waiting++
	isFirst := w.waiting == 1

	if release != nil && w.since.IsZero() {
		w.since = time.Now()
	}

	w.mu.Unlock()

	if release != nil {
		if isFirst {
			notify()
		}

		select {
		case <-release:
		case <-ctx.Done():
		}
	}

	w.mu.Lock()
	w.waiting--
	w.mu.Unlock()
}

// HasWaited reports whether the first request that the waitlist holds or has held came at least d ago.
func (w *Waitlist) HasWaited(d time.Duration) bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	return !w.since.IsZero() && time.Since(w.since) >= d
}

// TakeWake reports whether the caller must ask for a wake now. It returns true at most once in WakeInterval.
func (w *Waitlist) TakeWake() bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.release == nil || w.waiting == 0 || time.Since(w.askedAt) < WakeInterval {
		return false
	}

	w.askedAt = time.Now()

	return true
}
