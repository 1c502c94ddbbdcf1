package api

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
)

// Count is a number of pods, such as 3, or a percentage of an app's pods, such as "25%". In JSON it is a number or a
// string.
type Count string

// IsPercentage reports whether c depends on the number of pods.
func (c Count) IsPercentage() bool { return strings.HasSuffix(string(c), "%") }

// Of returns c for an app with total pods, or 0 if c is empty or invalid. A percentage is rounded up, and only "0%"
// is less than one pod.
func (c Count) Of(total int) int {
	n, ok := c.parse()
	switch {
	case !ok || n < 0:
		return 0
	case c.IsPercentage():
		return (min(n, 100)*max(total, 1) + 99) / 100
	}

	return min(n, maxAmountOfPods) // a count has no upper bound, and must not overflow in sums
}

// IsNone reports whether c is no pod, whatever the size of the app.
func (c Count) IsNone() bool { return c.Of(1) == 0 }

// parse returns the number in c. ok is false unless it is a whole number in the notation of JSON.
func (c Count) parse() (n int, ok bool) {
	digits := strings.TrimSuffix(string(c), "%")
	n, err := strconv.Atoi(digits)

	// Atoi also accepts "+1" and "01", which MarshalJSON would write as invalid JSON.
	return n, err == nil && strconv.Itoa(n) == digits
}

// check requires that c is empty, or a number or a percentage that is at least least.
func (c Count) check(least int) error {
	n, ok := c.parse()
	switch {
	case c == "":
		return nil
	case !ok:
		return fmt.Errorf(`must be a whole number such as 2, or a percentage such as "25%%", got %q`, string(c))
	case !c.IsPercentage():
		return checkMin(&n, least)
	case n < least || n > 100:
		return fmt.Errorf("must be between %d%% and 100%%, got %s", least, c)
	}

	return nil
}

// MarshalJSON encodes a number of pods as a number, and everything else as a string.
func (c Count) MarshalJSON() ([]byte, error) {
	if _, ok := c.parse(); ok && !c.IsPercentage() {
		return []byte(c), nil
	}

	return json.Marshal(string(c))
}

// UnmarshalJSON accepts any number or string. The validation of the field reports those that are not a count.
func (c *Count) UnmarshalJSON(raw []byte) error {
	if strings.HasPrefix(string(raw), `"`) {
		return json.Unmarshal(raw, (*string)(c))
	}

	return json.Unmarshal(raw, (*json.Number)(c))
}
