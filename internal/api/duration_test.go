package api

import (
	"testing"
	"time"
)

func TestParseDuration(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"90s": 90 * time.Second, "7d": 168 * time.Hour, "1d12h": 36 * time.Hour, "0.5d": 12 * time.Hour, "0d": 0,
	} {
		if got, err := ParseDuration(text); err != nil || got != want || Duration(text).D() != want {
			t.Errorf("%s: got %s (%v), want %s", text, got, err, want)
		}
	}

	for _, text := range []string{"", "7", "d", ".d", "7days", "1d1d", "1h1d", "1d5", "1d-1h", "-1d", "200000d"} {
		if got, err := ParseDuration(text); err == nil {
			t.Errorf("%q: got %s, want an error", text, got)
		}
	}
}
