// Package sensitive marks the parts of a message that come from a workload, such as a command or its output.
//
// Such text may have secrets whose values are unknown. The owner of the workload needs to read it, but the archive
// of clusterd debug must not have it. The marks are quotation marks, so they stay with the text when other
// messages, events and logs quote it.
package sensitive

import (
	"regexp"
	"strings"
)

var (
	// reserved replaces the characters that would end the marked text early.
	reserved = strings.NewReplacer("«", `"`, "»", `"`, "\n", " ")

	// marked matches up to the end of the line if the message was cut.
	marked = regexp.MustCompile(`«[^»\n]*»?`)
)

// Mark returns text on one line, between « and ».
func Mark(text string) string { return "«" + reserved.Replace(text) + "»" }

// Redact replaces all marked parts of text.
func Redact(text, replacement string) string {
	return marked.ReplaceAllLiteralString(text, replacement)
}
