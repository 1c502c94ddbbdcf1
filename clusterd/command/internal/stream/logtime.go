package stream

import (
	"errors"
	"time"
)

// logTime is the value of --since or --until. The zero value is no limit.
type logTime struct {
	at         time.Time
	isRelative bool
}

func (t *logTime) isSet() bool { return !t.at.IsZero() }

// Set implements pflag.Value.
func (t *logTime) Set(text string) error {
	if ago, err := time.ParseDuration(text); err == nil && ago >= 0 {
		*t = logTime{}
		if ago > 0 {
			*t = logTime{at: time.Now().Add(-ago), isRelative: true}
		}

		return nil
	}

	for _, layout := range []string{time.RFC3339, time.DateTime, "2006-01-02 15:04", time.DateOnly} {
		if at, err := time.ParseInLocation(layout, text, time.Local); err == nil {
			*t = logTime{at: at}
			return nil
		}
	}

	return errors.New(`want a duration such as 48h, a local time such as "2026-01-02 15:04", or 2026-01-02T15:04:05Z`)
}

// String returns the time as a parameter of the API. A duration stays one, because this machine's clock may be
// wrong. It grows, so that all requests of a command mean the same moment.
func (t *logTime) String() string {
	switch {
	case !t.isSet():
		return ""
	case t.isRelative:
		return time.Since(t.at).String()
	}

	return t.at.Format(time.RFC3339Nano)
}

// Type implements pflag.Value.
func (*logTime) Type() string { return "time" }
