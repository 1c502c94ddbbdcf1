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
	if details := strings.Join(listDetails(c), ", "); details != "" {
		lines = append(lines, strings.ToUpper(details[:1])+details[1:]+".")
	}

	if len(c.Log) > 0 {
		lines = append(lines, "", "Last log lines:")
		for _, line := range c.Log {
			lines = append(lines, "  "+strings.Map(dropControl, line))
		}
	}

	return lines
}

// FailureLines is CauseLines for the error of an apply or a command. It adds the fix if that is a setting which the
// cause does not name. Other fixes depend on the pod, and clusterd why has them.
func FailureLines(c *api.Cause) []string {
	lines := CauseLines(c)

	// These have such a setting: memory, the headers or path of health, the env or port of a program that fails
	// requests, and scale.metric.
	isOwnCheck := c.Reason == api.ReasonRequestsFailed || c.Reason == api.ReasonMetricUnavailable
	if !c.OOM && fixOfCheckStatus(c.CheckStatus) == "" && !isOwnCheck {
		return lines
	}

	if fix := fixOf(*c, nil); fix != "" {
		lines = append(lines, "", "Fix: "+fix)
	}

	return lines
}

// listDetails returns where a cause happened, and with which exit code.
func listDetails(c *api.Cause) (details []string) {
	switch {
	case c.Pod != "" && c.Node != "":
		details = append(details, "Pod "+c.Pod+" on node "+c.Node)
	case c.Pod != "":
		details = append(details, "Pod "+c.Pod)
	case c.Node != "":
		details = append(details, "Node "+c.Node)
	}

	if c.Container != "" && c.Container != api.MainContainer {
		details = append(details, "container "+c.Container)
	}

	if c.ExitCode != nil {
		details = append(details, fmt.Sprintf("exit code %d", *c.ExitCode))
		if c.OOM {
			details = append(details, "out of memory")
		}
	}

	return details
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
