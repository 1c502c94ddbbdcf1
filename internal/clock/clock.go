// Package clock has the two rules by which a wrong clock does no harm that outlasts it (decision 144):
//
//  1. The record of something that has happened is not believed if it lies in the future. See Believe.
//  2. Nothing is deleted by its age until the clock has run undisturbed for a while. See Watch.
//
// Both are for stored times. A time that stays in one process needs neither: time.Now and time.Since measure it with
// the monotonic clock, which nobody can set.
package clock

import (
	"sync/atomic"
	"time"
)

// Tolerance is the accepted difference between the clocks of two machines. So a record may lie that far in the future,
// and still be believed. For a machine that is further behind, new certificates and tokens are not valid yet.
const Tolerance = 5 * time.Minute

var offset atomic.Int64

// Now returns the time on the clock of the machine.
func Now() time.Time { return time.Now().Add(time.Duration(offset.Load())) }

// SetOffset makes Now wrong by d, in the whole process. It is for tests, whose virtual time cannot go back.
func SetOffset(d time.Duration) { offset.Store(int64(d)) }

// IsFuture reports whether the record of something that has happened lies in the future. A clock is or was wrong then.
func IsFuture(record, now time.Time) bool { return record.Sub(now) > Tolerance }

// Believe returns a record, or the zero time if it lies in the future. That is long ago, so it delays nothing.
//
// Do not store the result. It may be the present clock that is wrong, and the record is true again once that is
// corrected.
func Believe(record, now time.Time) time.Time {
	if IsFuture(record, now) {
		return time.Time{}
	}

	return record
}

// Since returns the age of a record. One that is not believed is centuries old.
func Since(record, now time.Time) time.Duration { return now.Sub(Believe(record, now)) }

// IsWaiting reports whether a wait that takes at most longest has yet to end. It is for waits of which only the end is
// stored: if that is further away, the start lies in the future, and is not believed.
func IsWaiting(end time.Time, longest time.Duration, now time.Time) bool {
	return now.Before(end) && !IsFuture(end.Add(-longest), now)
}
