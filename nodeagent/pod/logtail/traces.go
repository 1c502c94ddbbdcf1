package logtail

import (
	"regexp"
	"strings"
)

// entry is a line of a log, or a stack trace that is folded into one of its lines.
type entry struct {
	text         string
	line         int // index in the log, except for a trace
	isTrace      bool
	folded       int  // lines of the trace that are left out
	isAboveError bool // the error follows this trace, as in Python
}

// Shapes of the lines of stack traces.
var (
	// "at f (app.js:1:2)" of Node.js, Java and .NET, and "from app.rb:1" of Ruby.
	callFrame = regexp.MustCompile(`^\s+(at|from) \S`)
	// Python's, which has the innermost call last.
	fileFrame = regexp.MustCompile(`^[\s|]+File ".*", line \d+`)
	// Go's, below the name of the function.
	locationFrame = regexp.MustCompile(`^\t\S+:\d+( \+0x.*| fp=.*)?$`)
	// PHP's, those that Ruby's frameworks print, and Go's headings and registers.
	otherFrame = regexp.MustCompile("^(#\\d+ |\\t?\\S+:\\d+:in [`'][^']*'$|goroutine \\d+ .*:$|\\w+ +0x[0-9a-f]+$)")
)

// foldTraces returns the lines that are not empty, with one entry for each stack trace.
func foldTraces(lines []string) (entries []entry) {
	starts := make([]string, len(lines)+1) // the last line also has a next one
	for i, line := range lines {
		starts[i] = strings.TrimRight(readStart(line), " \t")
	}

	var trace []string

	followsFrame := false

	for i, line := range lines {
		followsFrame = isFrame(starts[i], starts[i+1], followsFrame)

		switch {
		case followsFrame:
			trace = append(trace, line)
		case starts[i] != "":
			entries = append(append(entries, foldTrace(trace)...), entry{text: line, line: i})
			trace = nil
		}
	}

	return append(entries, foldTrace(trace)...)
}

// isFrame reports whether a line belongs to a stack trace, and is not its error.
func isFrame(line, next string, followsFrame bool) bool {
	for _, shape := range []*regexp.Regexp{callFrame, fileFrame, locationFrame, otherFrame} {
		if shape.MatchString(line) {
			return true
		}
	}

	if locationFrame.MatchString(next) {
		return true
	}

	// Source code and the properties of an error are indented below a frame. So is a nested error, such as "[cause]" in
	// Node.js, but that has frames of its own.
	isIndented := strings.HasPrefix(line, " ") || strings.HasPrefix(line, "\t") || line == "}"

	return followsFrame && isIndented && !callFrame.MatchString(next)
}

// foldTrace returns the entries for the lines of one trace. A long one is represented by its innermost frame.
func foldTrace(lines []string) (entries []entry) {
	innermost := entry{isTrace: true, folded: len(lines) - 1}
	hasLocation := false

	for _, line := range lines {
		start := readStart(line)
		isPython := fileFrame.MatchString(start)
		innermost.isAboveError = innermost.isAboveError || isPython

		// Go begins with a heading, and with the frames of its own runtime.
		isFirstLocation := !hasLocation && locationFrame.MatchString(start) && !strings.Contains(start, "runtime/")
		hasLocation = hasLocation || isFirstLocation

		if isPython || isFirstLocation || innermost.text == "" {
			innermost.text = line
		}

		if len(lines) < minFolded {
			entries = append(entries, entry{text: line, isTrace: true, isAboveError: innermost.isAboveError})
		}
	}

	if len(lines) < minFolded {
		return entries
	}

	return []entry{innermost}
}
