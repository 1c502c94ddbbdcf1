package explain

import (
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestRepeatedLogLinesAreFolded(t *testing.T) {
	got := CauseLines(&api.Cause{Message: "main exited", Log: []string{
		"10:00:01.5 db refuses",
		"10:00:02.25 db refuses",
		"10:00:04.0 db refuses",
		"",
		"",
		"port 80 is taken",
		"port 81 is taken",
		"10:00:05.0 db refuses",
	}})

	want := []string{
		"Cause: main exited.",
		"",
		"Last log lines:",
		"  10:00:04.0 db refuses (3 times)",
		"  ",
		"  port 80 is taken",
		"  port 81 is taken",
		"  10:00:05.0 db refuses",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestOnlyTimesAndAddressesAreIgnored(t *testing.T) {
	for name, c := range map[string]struct {
		first, second string
		isFolded      bool
	}{
		"clients":       {`10.0.0.1:40122 "GET /" 500`, `10.0.0.27:51000 "GET /" 500`, true},
		"IPv6 clients":  {`[fd00::1]:40122 "GET /" 500`, `[fd00::2a]:51000 "GET /" 500`, true},
		"Unix times":    {`{"time":1800000000123,"msg":"retry"}`, `{"time":1800000005456,"msg":"retry"}`, true},
		"other service": {"10.0.0.1:5432 refused", "10.0.0.2:6379 refused", false},
		"other status":  {`10.0.0.1 "GET /" 200`, `10.0.0.1 "GET /" 500`, false},
	} {
		if got := FoldRepeatedLines([]string{c.first, c.second}); (len(got) == 1) != c.isFolded {
			t.Errorf("%s: got %q, want it folded: %t", name, got, c.isFolded)
		}
	}
}

func TestLinesOfAnAccessLogAreFolded(t *testing.T) {
	got := FoldRepeatedLines([]string{
		`10.89.2.102 - - [10/Jan/2027:11:24:06 +0000] "GET / HTTP/1.1" 500 7`,
		`10.89.2.103 - - [10/Jan/2027:11:24:07 +0000] "GET / HTTP/1.1" 500 7`,
	})

	if len(got) != 1 {
		t.Errorf("got %q, want one line", got)
	}
}
