package logtail

import (
	"regexp"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile"
)

// maxSearched is the number of last lines in which Read and ReadError search.
const maxSearched = 2000

var (
	// failureWords match what a program logs when a request or a task fails, and it goes on.
	failureWords = regexp.MustCompile(errorWords.String() + `|failed|denied|refused|timed out`)
	// harmless matches where these words mean no error: in a path, as in an access log, or with an empty value.
	harmless = regexp.MustCompile(`(?i)(^|[\s"=]|:/)/[^\s"]*|\b(0|no) (errors?|failed)\b|` +
		`(errors?|exceptions?|failed)"?(=|": ?|: )(0\b|null|<?nil|none|false|""|\[\])`)
)

// ReadError returns the last error that was logged since a time, in up to three lines, or none. redact is as for Read.
func ReadError(path string, since time.Time, redact func([]string) []string) (lines []string, at time.Time) {
	all, times := readLines(path, logfile.Query{Tail: maxSearched, Since: since})
	entries := foldTraces(all)

	for i, e := range slices.Backward(entries) {
		followsTrace := i > 0 && entries[i-1].isAboveError
		if e.isTrace || !followsTrace && !isError(e) {
			continue
		}

		first := i
		end := i + 1

		// The reason is often in the line above, such as a warning that a file cannot be opened.
		if followsTrace || i > 0 && isError(entries[i-1]) && entries[i-1].text != e.text {
			first--
		}

		if end < len(entries) && entries[end].isTrace {
			end++
		}

		return formatEntries(entries[first:end], redact), times[e.line]
	}

	return nil, time.Time{}
}

func isError(e entry) bool {
	return !e.isTrace && failureWords.MatchString(harmless.ReplaceAllLiteralString(readStart(e.text), " "))
}
