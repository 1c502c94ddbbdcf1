package leadership

import (
	"testing"
	"time"
)

func TestLeaseIsForgottenOnlyAfterItsMargin(t *testing.T) {
	for age, want := range map[time.Duration]int{LeaseDefault + LeaseMargin - 1: 2, time.Hour: 1} {
		now := time.Now()
		l := LeaseTable{Length: LeaseDefault, Margin: LeaseMargin}
		l.BeginTerm(1, 0, now)
		l.granted["old"] = now

		if err := l.Grant("new", 1, now.Add(age)); err != nil || len(l.granted) != want {
			t.Errorf("after %s: got %v (%v), want %d leases", age, l.granted, err, want)
		}
	}
}
