package job

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestStartedTicksSurviveManyGaps(t *testing.T) {
	start := time.Date(2030, time.March, 1, 0, 0, 0, 0, time.UTC)
	at := func(minute int) time.Time { return start.Add(time.Duration(minute) * time.Minute) }
	next := func(t time.Time) time.Time { return t.Add(time.Minute) }

	var started []api.Period
	var minutes []int

	// Every third tick is skipped, before and after the clock jumps from minute 99 to 1,000.
	for _, first := range []int{0, 1000} {
		for minute := first; minute < first+100; minute++ {
			if minute%3 != 2 {
				started = addStarted(started, at(minute), next)
				minutes = append(minutes, minute)
			}
		}
	}

	if len(started) > maxPeriods {
		t.Errorf("got %d periods, want at most %d", len(started), maxPeriods)
	}

	for _, minute := range minutes {
		if !hasStarted(started, at(minute)) {
			t.Errorf("the tick of minute %d would run again", minute)
		}
	}

	if got := rewind(started, at(200)); !got.Equal(at(99)) || hasStarted(started, at(200)) {
		t.Errorf("after the correction, ticks follow %s, want them to follow %s, and to run", got, at(99))
	}

	if got := rewind(started, at(-60)); !got.Equal(at(-60)) {
		t.Errorf("before the first run, ticks follow %s, want %s", got, at(-60))
	}
}
