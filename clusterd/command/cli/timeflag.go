package cli

import (
	"errors"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TimeFlag is the value of --since or --until. The zero value is no limit.
type TimeFlag struct {
	At         time.Time
	isRelative bool
}

// IsSet reports whether the flag limits the time.
func (t *TimeFlag) IsSet() bool { return !t.At.IsZero() }

// Set implements pflag.Value.
func (t *TimeFlag) Set(text string) error {
	if ago, err := api.ParseDuration(text); err == nil && ago >= 0 {
		*t = TimeFlag{}
		if ago > 0 {
			*t = TimeFlag{At: time.Now().Add(-ago), isRelative: true}
		}

		return nil
	}

	for _, layout := range []string{time.RFC3339, time.DateTime, "2006-01-02 15:04", time.DateOnly} {
		if at, err := time.ParseInLocation(layout, text, time.Local); err == nil {
			*t = TimeFlag{At: at}
			return nil
		}
	}

	return errors.New(`want a duration such as 8h or 7d, a local time such as "2026-01-02 15:04", or one in RFC 3339`)
}

// String returns the time as a parameter of the API. A relative time is sent as a duration, because this machine's
// clock may be wrong. The duration grows with each call, so that all requests of a command mean the same moment.
func (t *TimeFlag) String() string {
	switch {
	case !t.IsSet():
		return ""
	case t.isRelative:
		return time.Since(t.At).String()
	}

	return t.At.Format(time.RFC3339Nano)
}

// Type implements pflag.Value.
func (*TimeFlag) Type() string { return "time" }
