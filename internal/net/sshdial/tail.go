package sshdial

import (
	"fmt"
	"strings"
)

// Tail keeps the last megabyte of an output of ssh.
type Tail []byte

func (t *Tail) Write(b []byte) (int, error) {
	*t = append(*t, b...)
	*t = (*t)[max(0, len(*t)-1<<20):]

	return len(b), nil
}

// Quote returns the last lines, each indented on a new line.
func (t *Tail) Quote() string {
	const maxLines = 15

	lines := strings.FieldsFunc(string(*t), func(r rune) bool { return r == '\n' || r == '\r' })

	var quoted strings.Builder
	for _, line := range lines[max(0, len(lines)-maxLines):] {
		fmt.Fprintf(&quoted, "\n  %.400s", line)
	}

	return quoted.String()
}
