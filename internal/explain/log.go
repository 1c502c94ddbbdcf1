package explain

import (
	"fmt"
	"regexp"
	"strings"
)

// timeOrAddressRE matches a time of day, a Unix time, or an IP address in a log line. Only a client's port, which has
// five digits, belongs to the address: another port is another service.
var timeOrAddressRE = regexp.MustCompile(
	`\d\d(:\d\d){2,}([.,]\d+)?|\b1\d{9}(\d{3}|\.\d+)?\b|(\b\d+(\.\d+){3}|\[[\da-f]*:[\da-f]*:[\da-f:]+\])(:\d{5}\b)?`,
)

// FoldRepeatedLines replaces log lines that follow each other, and differ only in times and addresses, by the last of
// them with a count. A program that retries would otherwise bury the rest of a message.
func FoldRepeatedLines(log []string) (folded []string) {
	previous, count := "", 0

	for _, line := range log {
		head := min(len(line), 512) // searching megabytes would delay the report of a failure

		rest := timeOrAddressRE.ReplaceAllString(line[:head], "") + line[head:]
		if count > 0 && rest == previous {
			folded = folded[:len(folded)-1]
		} else {
			previous, count = rest, 0
		}

		count++

		if count > 1 && strings.TrimSpace(line) != "" {
			line += fmt.Sprintf(" (%d times)", count)
		}

		folded = append(folded, line)
	}

	return folded
}
