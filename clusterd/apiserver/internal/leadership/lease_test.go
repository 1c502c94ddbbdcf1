package leadership

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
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

func TestNodeGetsNoLeaseWhileItsPodsAreReplaced(t *testing.T) {
	now := time.Now()
	l := LeaseTable{Length: LeaseDefault, Margin: LeaseMargin}
	l.BeginTerm(1, 0, now.Add(-time.Hour))

	if left := l.DenyLeases("w1", now); left != 0 {
		t.Fatalf("got %s left, want no lease", left)
	}

	if err := l.Grant("w1", 1, now); !api.Is(err, api.Conflict) {
		t.Errorf("denied node: got %v, want a conflict", err)
	}

	l.AllowLeases("w1")

	if err := l.Grant("w1", 1, now); err != nil {
		t.Errorf("allowed node: got %v, want a lease", err)
	}
}

// A request may have checked its fencing token just before the term has ended.
func TestEndedTermGrantsNoLease(t *testing.T) {
	now := time.Now()
	l := LeaseTable{Length: LeaseDefault, Margin: LeaseMargin}
	l.BeginTerm(1, 0, now)
	l.EndTerm()

	if err := l.Grant("w1", 1, now); !api.Is(err, api.Unready) {
		t.Errorf("after the term: got %v, want a refusal", err)
	}

	l.BeginTerm(3, 0, now)

	if err := l.Grant("w1", 1, now); !api.Is(err, api.Unready) {
		t.Errorf("in a later term: got %v, want a refusal", err)
	}
}

func TestPodsAreNotReplacedWhileALeaseMayBeValid(t *testing.T) {
	const full = LeaseDefault + LeaseMargin

	now := time.Now()

	for name, test := range map[string]struct {
		change func(l *LeaseTable)
		want   time.Duration
	}{
		"no lease":              {func(*LeaseTable) {}, 0},
		"granted":               {func(l *LeaseTable) { l.granted["w1"] = now }, full},
		"another server leads":  {(*LeaseTable).EndTerm, full},
		"new term":              {func(l *LeaseTable) { l.BeginTerm(2, 0, now) }, full},
		"longer leases earlier": {func(l *LeaseTable) { l.BeginTerm(2, time.Hour, now) }, time.Hour + LeaseMargin},
	} {
		l := LeaseTable{Length: LeaseDefault, Margin: LeaseMargin}
		l.BeginTerm(1, 0, now.Add(-time.Hour))
		test.change(&l)

		if got := l.DenyLeases("w1", now); got != test.want {
			t.Errorf("%s: got %s left, want %s", name, got, test.want)
		}
	}
}
