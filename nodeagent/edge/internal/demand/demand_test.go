package demand

import (
	"context"
	"math"
	"testing"
	"testing/synctest"
	"time"
)

func TestMeterAveragesOverTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Meter

		m.Begin() // a websocket that is older than the history
		m.Enable(true)

		// 10 more requests are open for a fifth of the time.
		for range 600 {
			for range 10 {
				m.Begin()
			}

			time.Sleep(20 * time.Millisecond)

			for range 10 {
				m.End()
			}

			time.Sleep(80 * time.Millisecond)
		}

		if got, _ := m.Read(); got.Open != 1 || got.Idle != 0 || math.Abs(got.Average-3) > 0.1 {
			t.Errorf("got %+v, want 1 open request, an average of 3, and no idle time", got)
		}

		m.End()
		time.Sleep(time.Minute)
		m.Enable(true) // as with each change of the pods

		if got, _ := m.Read(); got.Open != 0 || got.Idle != time.Minute || got.Average > 0.001 {
			t.Errorf("got %+v, want no requests for a minute", got)
		}
	})
}

func TestWaitlistRepeatsTheWakeWhileRequestsWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Waitlist

		expect := func(when string, want bool) {
			synctest.Wait()

			if got := w.TakeWake(); got != want {
				t.Errorf("%s: TakeWake() = %v, want %v", when, got, want)
			}
		}

		w.SetHolding(true)
		expect("without a request", false)

		ctx, cancel := context.WithCancel(t.Context())
		go w.Wait(ctx, func() {})

		expect("with a request", true)
		expect("at once again", false)
		time.Sleep(WakeInterval)
		expect("after the interval", true)

		cancel()
		time.Sleep(WakeInterval)
		expect("after the client has gone", false)
	})
}
