// Package cron computes when a cron schedule with five fields runs in a time zone.
//
// Invariants:
//   - Next returns each run exactly once.
//   - A schedule with fixed hours runs once on every matching day, even when clocks change:
//     a skipped time runs when the clocks jump, a repeated time runs the first time.
//   - A schedule that runs in every hour follows elapsed time.
package cron

import (
	"errors"
	"fmt"
	"strings"
	"time"
	_ "time/tzdata" // a server or container may have no zones

	parser "github.com/robfig/cron/v3"
)

// Schedule is a parsed cron schedule with its time zone.
type Schedule struct {
	fields *parser.SpecSchedule
	zone   *time.Location
	hourly bool // runs in every hour
}

const everyHour = 1<<24 - 1

// Parse parses the five fields minute, hour, day of month, month and day of week. zone is
// an IANA time zone name, or "" for UTC.
func Parse(fields, zone string) (Schedule, error) {
	if n := len(strings.Fields(fields)); n != 5 {
		return Schedule{}, fmt.Errorf("schedule %q has %d fields, not 5: "+
			`minute, hour, day of month, month and day of week, such as "15 2 * * *"`, fields, n)
	}

	loc, err := LoadZone(zone)
	if err != nil {
		return Schedule{}, err
	}

	p, err := parser.NewParser(parser.Minute | parser.Hour | parser.Dom | parser.Month | parser.Dow).Parse(fields)
	if err != nil {
		return Schedule{}, fmt.Errorf("%q: %w", fields, err)
	}

	s := Schedule{fields: p.(*parser.SpecSchedule), zone: loc}
	s.hourly = s.fields.Hour&everyHour == everyHour

	s.fields.Location = time.UTC
	if s.hourly {
		s.fields.Location = loc
	}

	if s.Next(time.Date(2001, 1, 1, 0, 0, 0, 0, time.UTC)).IsZero() {
		return Schedule{}, fmt.Errorf("schedule %q never runs: none of its months has such a day", fields)
	}

	return s, nil
}

// LoadZone returns the time zone with an IANA name, or UTC for "".
func LoadZone(name string) (*time.Location, error) {
	if name == "Local" { // differs between machines
		return nil, errors.New("time zone \"Local\" is not allowed: use an IANA name such as Europe/Berlin")
	}

	loc, err := time.LoadLocation(name)
	if err != nil {
		return nil, fmt.Errorf("unknown time zone %q: use an IANA name such as Europe/Berlin", name)
	}

	return loc, nil
}

// Next returns the first run after t, in UTC.
func (s Schedule) Next(t time.Time) time.Time {
	if s.hourly {
		next := s.fields.Next(t.In(s.zone))
		if next.IsZero() {
			return next
		}

		return next.UTC()
	}

	wall := toWallClock(t.In(s.zone))
	for {
		wall = s.fields.Next(wall)
		if wall.IsZero() {
			return wall
		}

		if at := s.fromWallClock(wall); at.After(t) {
			return at
		}
	}
}

// toWallClock returns the local date and time of t, as if they were in UTC.
func toWallClock(t time.Time) time.Time {
	y, m, d := t.Date()
	return time.Date(y, m, d, t.Hour(), t.Minute(), t.Second(), t.Nanosecond(), time.UTC)
}

// fromWallClock returns the first moment when clocks in the zone show wall, or the moment
// when they skip it.
func (s Schedule) fromWallClock(wall time.Time) time.Time {
	y, m, d := wall.Date()
	at := time.Date(y, m, d, wall.Hour(), wall.Minute(), 0, 0, s.zone)

	start, end := at.ZoneBounds()
	switch shown := toWallClock(at); {
	case shown.After(wall): // wall was skipped, and at is after the jump
		at = start
	case shown.Before(wall):
		at = end
	case !start.IsZero(): // clocks may have shown wall before they were set back
		_, offset := start.Add(-1).Zone()
		if first := wall.Add(-time.Duration(offset) * time.Second); first.Before(start) {
			at = first
		}
	}

	return at.UTC()
}
