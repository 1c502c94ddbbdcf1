package api

import (
	"testing"
	"time"
)

// FuzzParseRate requires that a valid rate leaves some time between two events.
func FuzzParseRate(f *testing.F) {
	for _, s := range []string{"50/s", "1000000/s", "2000000000/s", "0/m", "-1/h", "1/d", "5"} {
		f.Add(s)
	}

	f.Fuzz(func(t *testing.T, s string) {
		if count, period, err := ParseRate(s); err == nil && period/time.Duration(count) <= 0 {
			t.Errorf("%q: got %d per %s, want a positive interval between requests", s, count, period)
		}
	})
}
