package runtime

import (
	"reflect"
	"strings"
	"testing"
	"time"
)

func TestParseImageCheck(t *testing.T) {
	malformed := ImageCheck{Problem: "is malformed"}

	for name, test := range map[string]struct {
		config string
		want   ImageCheck
	}{
		"none":     {config: `"Env": ["A=1"]`},
		"disabled": {config: `"Healthcheck": {"Test": ["NONE"]}`},
		"command": {
			`"Healthcheck": {"Test": ["CMD", "up", "-q"], "Interval": 5000000000, "Timeout": 7, "StartPeriod": 8, "Retries": 9}`,
			ImageCheck{Command: []string{"up", "-q"}, Interval: 5 * time.Second, Timeout: 7, StartPeriod: 8, Retries: 9},
		},
		"shell": {
			`"Healthcheck": {"Test": ["CMD-SHELL", "up || exit 1"]}`,
			ImageCheck{Command: []string{"/bin/sh", "-c", "up || exit 1"}},
		},
		"own shell": {
			`"Shell": ["bash", "-ec"], "Healthcheck": {"Test": ["CMD-SHELL", "up"]}`,
			ImageCheck{Command: []string{"bash", "-ec", "up"}},
		},
		"no command":    {`"Healthcheck": {"Test": ["CMD"]}`, malformed},
		"empty program": {`"Healthcheck": {"Test": ["CMD", ""]}`, malformed},
		"unknown type":  {`"Healthcheck": {"Test": ["GET", "/"]}`, malformed},
		"NUL byte":      {`"Healthcheck": {"Test": ["CMD", "a\u0000"]}`, malformed},
		"wrong type":    {`"Healthcheck": {"Test": ["CMD", "up"], "Interval": "5s"}`, malformed},
		"many empty arguments": {
			`"Healthcheck": {"Test": ["CMD", "up"` + strings.Repeat(`, ""`, MaxCheckCommand) + `]}`,
			ImageCheck{Problem: "has a command of more than 3072 bytes"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			got := ParseImageCheck([]byte(`{"config": {` + test.config + `}}`))
			if !reflect.DeepEqual(got, test.want) {
				t.Errorf("got %+v, want %+v", got, test.want)
			}
		})
	}
}
