package job

import (
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A job that is decided up to next month looks the same whether the clock was ahead then, or is behind now. In the
// first case its ticks must run, and in the second they must not run again. status.started tells the two apart: it has
// the periods whose ticks have run, and a jump of the clock leaves a gap between two of them.

// maxPeriods limits status.started.
const maxPeriods = 6

// rewind returns the time after which ticks are decided, if they have been decided up to a time in the future. That is
// the last tick that has run before now, or the end of the period that the clock repeats.
func rewind(started []api.Period, now time.Time) time.Time {
	for _, period := range slices.Backward(started) {
		if !period.From.After(now) {
			return period.Until
		}
	}

	return now
}

func hasStarted(started []api.Period, tick time.Time) bool {
	return slices.ContainsFunc(started, func(p api.Period) bool { return !tick.Before(p.From) && !tick.After(p.Until) })
}

// addStarted returns the periods with a further tick. next returns the tick that follows a time.
func addStarted(started []api.Period, tick time.Time, next func(time.Time) time.Time) []api.Period {
	started = slices.Clone(started) // snapshots share it

	i, _ := slices.BinarySearchFunc(started, tick, func(p api.Period, t time.Time) int { return p.From.Compare(t) })
	if i > 0 && next(started[i-1].Until).Equal(tick) {
		started[i-1].Until = tick
		return started
	}

	started = slices.Insert(started, i, api.Period{From: tick, Until: tick})
	if len(started) <= maxPeriods {
		return started
	}

	// Skipped ticks leave gaps, too. Closing the shortest gap keeps the one of a wrong clock.
	gapAfter := func(i int) time.Duration { return started[i+1].From.Sub(started[i].Until) }

	shortest := 0
	for i := range maxPeriods {
		if gapAfter(i) < gapAfter(shortest) {
			shortest = i
		}
	}

	started[shortest].Until = started[shortest+1].Until

	return slices.Delete(started, shortest+1, shortest+2)
}
