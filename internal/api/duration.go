package api

import (
	"fmt"
	"time"
)

// Duration is a duration as text, such as "500ms", "5s" or "1m30s".
type Duration string

// D returns the duration, or 0 if d is empty or invalid.
func (d Duration) D() time.Duration {
	duration, _ := time.ParseDuration(string(d))
	return duration
}

// Check requires that d is empty, or a valid duration between least and most.
func (d Duration) Check(least, most time.Duration) error {
	if d == "" {
		return nil
	}

	v, err := time.ParseDuration(string(d))
	if err != nil {
		return fmt.Errorf("%q is not a duration: use a number with a unit, such as \"500ms\", \"5s\" or \"1m30s\"",
			string(d))
	}

	if v < least || v > most {
		return fmt.Errorf("must be between %s and %s, got %s", least, most, v)
	}

	return nil
}
