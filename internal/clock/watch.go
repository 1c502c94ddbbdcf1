package clock

import (
	"sync"
	"time"
)

// maxNotice is the longest result of Notice. A machine that boots with a wrong clock has been synchronized by then.
const maxNotice = time.Hour

// Notice returns how long the clock must have run undisturbed before something is deleted whose retention has ended.
func Notice(retention time.Duration) time.Duration { return min(retention/8, maxNotice) }

// Watch notices when the clock is set, by comparing it with the monotonic clock. Use NewWatch.
type Watch struct {
	mu     sync.Mutex
	readAt time.Time // by the monotonic clock
	shown  time.Time // what the clock showed then
	setAt  time.Time // by the monotonic clock
}

// NewWatch returns a Watch for which the clock has just been set: the machine may have booted with a wrong one.
func NewWatch() *Watch {
	now := time.Now()
	return &Watch{readAt: now, shown: Now().Round(0), setAt: now}
}

// SetAt returns when the Watch last found that the clock had been set. Use the result only with time.Since, or to
// compare it with other results of time.Now.
func (w *Watch) SetAt() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()

	now := time.Now()
	shown := Now().Round(0) // Round drops the monotonic reading, which Sub would prefer

	if step := shown.Sub(w.shown) - now.Sub(w.readAt); step.Abs() > Tolerance {
		w.setAt = now
	}

	w.readAt = now
	w.shown = shown

	return w.setAt
}

// Doubt returns the present doubt about the clock.
func (w *Watch) Doubt() Doubt { return Doubt(max(0, maxNotice-time.Since(w.SetAt()))) }

// Doubt is how much longer a clock must run undisturbed until it is trusted with any deletion. It is a value, so that
// a pure plan can have it. The zero value trusts the clock.
type Doubt time.Duration

// Delay returns how long nothing with this retention may be deleted, however old it seems. 0 means no delay.
func (d Doubt) Delay(retention time.Duration) time.Duration {
	undisturbed := maxNotice - time.Duration(d)
	return max(0, Notice(retention)-undisturbed)
}
