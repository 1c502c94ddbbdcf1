package clock

import (
	"testing"
	"testing/synctest"
	"time"
)

const day = 24 * time.Hour

func TestRecordsInTheFutureDelayNothing(t *testing.T) {
	now := time.Date(2030, time.March, 1, 12, 0, 0, 0, time.UTC)

	for name, c := range map[string]struct {
		ahead      time.Duration // of the record, which begins a wait of five minutes
		isBelieved bool
		isWaiting  bool
	}{
		"wait has ended":          {-5 * time.Minute, true, false},
		"wait has just begun":     {0, true, true},
		"other machine is ahead":  {Tolerance, true, true},
		"clock was a little fast": {2 * Tolerance, false, false},
		"clock was a year ahead":  {365 * day, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			record := now.Add(c.ahead)

			if got := Believe(record, now); got.Equal(record) != c.isBelieved {
				t.Errorf("Believe = %s, want the record: %t", got, c.isBelieved)
			}

			if left := 5*time.Minute - Since(record, now); (left > 0) != c.isWaiting {
				t.Errorf("%s are left of the wait, want it to go on: %t", left, c.isWaiting)
			}

			if got := IsWaiting(record.Add(5*time.Minute), 5*time.Minute, now); got != c.isWaiting {
				t.Errorf("IsWaiting = %t, want %t", got, c.isWaiting)
			}
		})
	}
}

func TestDeletionsWaitAfterEachStartAndStep(t *testing.T) {
	defer SetOffset(0)

	synctest.Test(t, func(t *testing.T) {
		w := NewWatch()

		want := func(when string, ofHour, ofWeek time.Duration) {
			t.Helper()

			if d := w.Doubt(); d.Delay(time.Hour) != ofHour || d.Delay(7*day) != ofWeek {
				t.Errorf("%s: the delays are %s and %s, want %s and %s",
					when, d.Delay(time.Hour), d.Delay(7*day), ofHour, ofWeek)
			}
		}

		want("at the start", time.Hour/8, time.Hour)
		time.Sleep(10 * time.Minute)
		want("after ten minutes", 0, 50*time.Minute)
		time.Sleep(time.Hour)
		SetOffset(time.Second)
		want("after a leap second", 0, 0)

		for _, offset := range []time.Duration{365 * day, -time.Hour, 0} {
			SetOffset(offset)
			want("after a step to "+offset.String(), time.Hour/8, time.Hour)
			time.Sleep(time.Hour)
			want("an hour later", 0, 0)
		}
	})
}
