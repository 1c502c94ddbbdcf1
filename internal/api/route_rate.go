package api

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

var ratePeriods = map[string]time.Duration{"s": time.Second, "m": time.Minute, "h": time.Hour}

// ParseRate parses a number of events per period, such as "50/s".
func ParseRate(s string) (count int, period time.Duration, err error) {
	number, unit, _ := strings.Cut(s, "/")
	count, err = strconv.Atoi(number)
	if err != nil || count < 1 || count > 1_000_000 || ratePeriods[unit] == 0 {
		return 0, 0, fmt.Errorf("must be between 1 and 1000000 per s, m or h, such as 50/s, got %q", s)
	}

	return count, ratePeriods[unit], nil
}
