//go:build linux

package nft

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

const (
	// RetryDelay is the time until a RepairLoop repeats a failed watch or a failed Program.
	RetryDelay = time.Second
	// CheckInterval is the longest time between two checks of a RepairLoop.
	CheckInterval = 5 * time.Minute

	// pauseFactor limits the checks of intact tables to about 5% of a CPU. Other programs may change
	// their own rules all the time, and reading a large table is expensive.
	pauseFactor = 20
	// defaultMaxPause limits the pause after a check that was slow only because the machine stood still.
	defaultMaxPause = time.Minute
)

// RepairLoop restores tables that other programs have changed. It calls IsMissing, Check and Program
// one at a time, on the goroutine of Run.
type RepairLoop struct {
	// Watch is Table.Watch of one of the tables. It is restarted after an error.
	Watch func(ctx context.Context, changed func()) error
	// IsMissing reports whether a table was deleted. It must be cheap: it is called after each transaction
	// of another program, and ends the pause between two checks.
	IsMissing func() bool
	// Check compares the tables with what was programmed. If they differ, it schedules their replacement.
	Check func() (isIntact bool)
	// Program brings the tables up to date, and logs its error. It is called after each Check and Wake,
	// and again after an error. It may be nil if Check wakes another loop that does this.
	Program func() error
	// Wake requests a call of Program. It may be nil.
	Wake wait.Signal
	// MaxPause limits the pause between two checks. The default is a minute. Lower it if Check may wait
	// for a lock, because the pause grows with the duration of Check.
	MaxPause time.Duration
	Log      hclog.Logger
}

// Run watches and repairs the tables until ctx ends.
func (l RepairLoop) Run(ctx context.Context) {
	changed := wait.NewSignal()

	var watcher sync.WaitGroup
	watcher.Go(func() { l.keepWatching(ctx, changed) })
	defer watcher.Wait()

	nextCheck := time.NewTimer(CheckInterval)
	defer nextCheck.Stop()

	var pauseEnd time.Time
	var retry <-chan time.Time // nil unless Program has failed

	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
			// Check when the pause after the last check is over, or at once if a whole table is gone.
			if l.IsMissing() {
				pauseEnd = time.Time{}
			}

			nextCheck.Reset(time.Until(pauseEnd))

			continue
		case <-nextCheck.C:
			pauseEnd = l.check()
			nextCheck.Reset(CheckInterval)
		case <-l.Wake:
		case <-retry:
		}

		retry = nil
		if err := l.program(); err != nil {
			retry = time.After(RetryDelay)
		}
	}
}

// check calls Check, and returns the earliest time for the next one.
func (l RepairLoop) check() (pauseEnd time.Time) {
	startedAt := time.Now()
	isIntact := l.Check()

	pause := time.Since(startedAt)
	if isIntact { // after damage the pause stays short, because more may follow soon
		pause *= pauseFactor
	}

	pause = min(pause, cmp.Or(l.MaxPause, defaultMaxPause))

	return time.Now().Add(pause)
}

func (l RepairLoop) program() error {
	if l.Program == nil {
		return nil
	}

	return l.Program()
}

// keepWatching restarts Watch until ctx ends. No change is lost in between, because each watch
// reports one at its start.
func (l RepairLoop) keepWatching(ctx context.Context, changed wait.Signal) {
	for {
		err := l.Watch(ctx, changed.Notify)
		if ctx.Err() != nil {
			return
		}

		l.Log.Warn("watching the firewall rules failed; retrying", "error", err)

		if err := wait.Sleep(ctx, RetryDelay); err != nil {
			return
		}
	}
}
