package logtail

import (
	"strings"
	"testing"
	"time"
)

func TestErrorIsFoundAmongOtherLines(t *testing.T) {
	noise := strings.Repeat(`10.0.0.1 - - [01/Jan/2026:12:00:00 +0000] "GET /error.php?failed=1 HTTP/1.1" 404 7
{"level":"info","path":"/errors","error":null}
synced 3 files, 0 errors, failed=0
`, 100)

	for output, want := range map[string]string{
		"": "",
		"PHP Warning: Failed to open stream\nPHP Fatal error: no stream\n": "PHP Warning: Failed to open stream|" +
			"PHP Fatal error: no stream",
		"JSON::ParserError\n" + strings.Repeat("\tconfig.ru:7:in `call'\n", 60): "JSON::ParserError|" +
			"\tconfig.ru:7:in `call' (and 59 more lines of this stack trace)",
		"Traceback:\n  File \"a.py\", line 1\n    f()\n  File \"b.py\", line 2\nshop.NoStock: tea\n": "" +
			"  File \"b.py\", line 2 (and 2 more lines of this stack trace)|shop.NoStock: tea",
		"login with " + secret + " failed\n": "login with (secret) failed",
	} {
		path := writeLog(t, noise+output+noise)

		lines, at := ReadError(path, time.Time{}, redact)
		if got := strings.Join(lines, "|"); got != want || at.IsZero() != (want == "") {
			t.Errorf("got %q at %s, want %q", got, at, want)
		}

		if lines, _ := ReadError(path, at.Add(time.Second), redact); len(lines) > 0 {
			t.Errorf("got %q, want no earlier error", lines)
		}
	}
}
