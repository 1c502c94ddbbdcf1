// Package logtail selects the few lines of a container's log that are shown with a failure.
//
// The last lines alone are often the end of a stack trace. So each trace is folded into one line, and an error just
// above the selection is added to it. Frames are recognized by their shape. A wrong guess only changes which lines
// are shown.
package logtail

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

const (
	maxLines = 10
	maxWidth = 600 // bytes of a line

	// errorDistance is how many lines before the end, with traces folded, an error is still taken for the last one.
	errorDistance = 40
	// minFolded is the number of lines from which a trace is folded.
	minFolded = 3
)

// controlCodes are the control characters and escape sequences of terminals.
var controlCodes = regexp.MustCompile(
	`\x1b\[[0-9;:?]*[@-~]|\x1b\][^\x07\x1b]*(\x07|\x1b\\)|[\x00-\x08\x0b-\x1f\x7f\x{80}-\x{9f}]`,
)

// RemoveControlCodes returns text that cannot control a terminal. Log lines end up in the diagnostics of Terraform,
// among other places.
func RemoveControlCodes(text string) string { return controlCodes.ReplaceAllLiteralString(text, "") }

// Read returns up to 10 lines from the end of the log at path. redact gets them before long ones are cut, which could
// leave a part of a secret. A log that cannot be read has no lines, because they only illustrate a report.
//
// The requests of the cluster's own checks come last, if there is room. checkPaths are those of the health checks.
func Read(path string, checkPaths []string, redact func([]string) []string) []string {
	all, _ := readLines(path, logfile.Query{Tail: maxSearched})

	// Go prints the stacks of all goroutines after a fatal error. Other logs need not be read that far.
	if len(all) >= maxSearched && len(foldTraces(all)) < errorDistance {
		all, _ = readLines(path, logfile.Query{Tail: 30_000})
	}

	var lines, checks []string

	for _, line := range all {
		if isOwnCheck(line, checkPaths) {
			checks = append(checks, line)
		} else {
			lines = append(lines, line)
		}
	}

	var entries []entry

	if lines = explain.FoldRepeatedLines(lines); len(lines) > maxLines { // a log that can be shown whole stays as it is
		entries, lines = selectEntries(foldTraces(lines)), nil
	}

	checks = explain.FoldRepeatedLines(checks)
	room := maxLines - len(entries) - len(lines)

	for _, line := range append(lines, checks[max(0, len(checks)-room):]...) {
		entries = append(entries, entry{text: line})
	}

	return formatEntries(entries, redact)
}

// ownAgents match the User-Agent of the cluster's own requests.
var ownAgents = regexp.MustCompile(`clusterd-health|clusterd (front page|domain) check`)

// isOwnCheck reports whether a line only logs a request of the cluster's own checks. Many programs do not log the
// User-Agent, so the paths count, too, except for /.
func isOwnCheck(line string, checkPaths []string) bool {
	words := strings.FieldsFunc(readStart(line), func(r rune) bool { return strings.ContainsRune(` "=`, r) })
	isInLine := func(path string) bool { return path != "/" && slices.Contains(words, path) }

	return (slices.ContainsFunc(checkPaths, isInLine) || ownAgents.MatchString(line)) && !isError(entry{text: line})
}

// formatEntries returns the lines that are shown for entries.
func formatEntries(entries []entry, redact func([]string) []string) (lines []string) {
	for _, e := range entries {
		lines = append(lines, RemoveControlCodes(e.text))
	}

	lines = redact(lines)

	for i, e := range entries {
		lines[i] = shorten(lines[i])

		if e.folded > 0 {
			lines[i] += fmt.Sprintf(" (and %d more lines of this stack trace)", e.folded)
		}
	}

	return lines
}

// readLines returns lines of a log as a terminal would show them, and when each was logged.
func readLines(path string, query logfile.Query) (lines []string, times []time.Time) {
	// The end of a huge line is not read without its beginning, because a secret may lie across the two. Its middle is
	// left out far from what is shown.
	const maxHalf = 512 << 10

	unfinished := map[string]int{} // by stream: the index of the line that its next record continues

	for record, err := range logfile.ReadLines(context.Background(), path, query) {
		if err != nil {
			break
		}

		i, isContinued := unfinished[record.Stream]
		if !isContinued {
			i = len(lines)
			lines = append(lines, "")
			times = append(times, record.At)
		}

		lines[i] += record.Text
		if text := lines[i]; len(text) > 2*maxHalf {
			lines[i] = text[:maxHalf] + text[len(text)-maxHalf:]
		}

		delete(unfinished, record.Stream)

		if record.Partial {
			unfinished[record.Stream] = i
		}
	}

	for i, line := range lines {
		lines[i] = dropOverwritten(line)
	}

	return lines, times
}

// dropOverwritten returns what follows the last carriage return that is followed by any text. A progress bar redraws
// itself with those.
func dropOverwritten(line string) string {
	for {
		i := strings.LastIndexByte(line, '\r')
		if i < 0 || strings.TrimSpace(readStart(line[i+1:])) != "" {
			return line[i+1:]
		}

		line = line[:i]
	}
}

// readStart returns as much of a line as is needed to tell what it is, without control codes.
func readStart(line string) string { return RemoveControlCodes(line[:min(len(line), maxWidth)]) }

// errorWords match the line with which most programs and runtimes report a failure.
var errorWords = regexp.MustCompile(`(?i)error|errno|exception|panic|fatal`)

// selectEntries returns the last entries. If the error is above them, it takes the place of the first ones.
func selectEntries(entries []entry) []entry {
	entries = entries[max(0, len(entries)-errorDistance):]
	first := max(0, len(entries)-maxLines)

	i := findError(entries)
	if i < 0 || i >= first {
		return entries[first:]
	}

	return slices.Concat(entries[i:i+1], []entry{{text: "…"}}, entries[first+2:])
}

// findError returns the index of the last error, or -1. One with a stack trace counts more than later lines, in which
// wrappers such as npm only report that the program has failed.
func findError(entries []entry) int {
	end := len(entries)

	for i, e := range slices.Backward(entries) {
		if e.isAboveError && i+1 < len(entries) {
			return i + 1
		}

		if e.isTrace {
			end = i
			break
		}
	}

	for i, e := range slices.Backward(entries[:end]) {
		if !e.isTrace && errorWords.MatchString(readStart(e.text)) {
			return i
		}
	}

	if end < len(entries) {
		return end - 1
	}

	return -1
}

// shorten cuts the middle out of a long line. A line of JSON may have the error at either end.
func shorten(line string) string {
	if len(line) <= maxWidth {
		return line
	}

	return human.Truncate(line, maxWidth/2) + "…" + strings.ToValidUTF8(line[len(line)-maxWidth/2:], "")
}
