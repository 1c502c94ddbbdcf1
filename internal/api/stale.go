package api

import (
	"fmt"
	"strings"
	"time"
)

// Stale describes a response with the last known state of a server. It is the JSON in HeaderStale.
type Stale struct {
	Server     string   `json:"server"`            // server that has responded
	Cause      string   `json:"cause"`             // why it has no newer state, for people
	AgeSeconds int64    `json:"age_seconds"`       // since the server last knew that its state was current
	Missing    []string `json:"missing,omitempty"` // servers that it cannot reach
}

// String returns the warning for people who see the response.
func (s Stale) String() string {
	age := Age(time.Now().Add(-time.Duration(s.AgeSeconds) * time.Second))
	text := fmt.Sprintf("%s: this is the last known state of server %s, from %s ago", s.Cause, s.Server, age)

	if len(s.Missing) > 0 {
		text += "; missing servers: " + strings.Join(s.Missing, ", ")
	}

	return text
}
