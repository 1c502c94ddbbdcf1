package explain

import (
	"fmt"
	"strings"
	"unicode"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// CauseLines formats a cause for people: what happened, where, with which exit code, and
// the last log lines of the container.
func CauseLines(c *api.Cause) []string {
	lines := []string{"Cause: " + strings.TrimRight(c.Message, ".") + "."}
	var where string
	switch {
	case c.Pod != "" && c.Node != "":
		where = "Pod " + c.Pod + " on node " + c.Node
	case c.Pod != "":
		where = "Pod " + c.Pod
	case c.Node != "":
		where = "Node " + c.Node
	}

	facts := []string{where}
	if c.Container != "" && c.Container != api.MainContainer {
		facts = append(facts, "container "+c.Container)
	}

	if c.ExitCode != nil {
		facts = append(facts, fmt.Sprintf("exit code %d", *c.ExitCode))
		if c.OOM {
			facts = append(facts, "out of memory")
		}
	}

	if where == "" {
		facts = facts[1:]
	}

	if len(facts) > 0 {
		line := strings.Join(facts, ", ")
		lines = append(lines, strings.ToUpper(line[:1])+line[1:]+".")
	}

	if len(c.Log) > 0 {
		lines = append(lines, "", "Last log lines:")
		for _, line := range c.Log {
			lines = append(lines, "  "+strings.Map(dropControl, line))
		}
	}

	return lines
}

// dropControl removes control characters, which a terminal would interpret.
func dropControl(r rune) rune {
	switch {
	case r == '\t':
		return ' '
	case unicode.IsControl(r):
		return -1
	}

	return r
}
