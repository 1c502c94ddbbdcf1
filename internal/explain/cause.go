package explain

import (
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// CauseLines formats a cause for people: what happened, where, with which exit code, what the node has measured, and
// the last log lines of the container. The first line has the message.
func CauseLines(c *api.Cause) []string {
	label := "Cause: "
	if IsObservation(c.Reason) && c.Reason != api.ReasonPortClosed {
		label = "Observed: "
	}

	lines := []string{label + strings.TrimRight(c.Message, ".") + "."}
	if details := strings.Join(listDetails(c), ", "); details != "" {
		lines = append(lines, human.Capitalize(details)+".")
	}

	lines = append(lines, ObservedLines(c)...)

	if len(c.Log) > 0 {
		lines = append(lines, "", "Last log lines:")
		for _, line := range FoldRepeatedLines(c.Log) {
			lines = append(lines, "  "+strings.Map(dropControl, line))
		}
	}

	return lines
}

// ObservedLines returns a line for each fact of a cause that its message does not have.
func ObservedLines(c *api.Cause) (lines []string) {
	facts := selectFacts(c)

	switch c.Reason {
	case api.ReasonPortClosed:
		facts.ClosedPorts = nil
	case api.ReasonLimitReached, api.ReasonConnectionFailed:
		return nil
	}

	for _, fact := range DescribeFacts(facts) {
		lines = append(lines, "Observed: "+fact+".")
	}

	return lines
}

// selectFacts returns the facts that may explain a cause. A program that exits before it listens has no wrong port.
func selectFacts(c *api.Cause) api.PodFacts {
	facts := c.Facts
	if (c.Reason == api.ReasonCrashLoop || c.Reason == api.ReasonExited) && len(facts.Listeners) == 0 {
		facts.ClosedPorts = nil
	}

	return facts
}

// FailureLines is CauseLines with the fix, for the error of an apply or a command about owner. explained may have
// the causes in the server's explanation of owner, see NeedsServer.
func FailureLines(c *api.Cause, owner api.Ref, explained ...api.Finding) []string {
	lines := CauseLines(c)
	if (api.VolumeStatus{Reason: c.VolumeProblem}).IsHeld() { // the message names the ways out
		return lines
	}

	fix := joinAdvice(adviseOn(*c, subject{owner: owner}), adviseToAccept(*c, owner)).Fix

	isSame := func(other api.Finding) bool { return other.Pod == c.Pod && other.Message == c.Message }
	if i := slices.IndexFunc(explained, isSame); i >= 0 {
		fix = explained[i].Fix
	}

	if fix != "" {
		lines = append(lines, "", "Fix: "+fix)
	}

	return lines
}

// NeedsServer reports whether the server has a more exact fix for a cause, which may be nil. Only the server knows what
// is behind an address, and what a pod without a node waits for.
func NeedsServer(c *api.Cause) bool {
	return c != nil && (len(c.Facts.Connections) > 0 || c.Reason == api.ReasonUnschedulable)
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

	// After the node has stopped a container, its exit code tells only how it reacts to that.
	if c.ExitCode != nil && (c.OOM || c.Reason != api.ReasonUnhealthy && c.Reason != api.ReasonDiskUsage) {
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

// GroupCauses groups the causes that several pods have in common: a mistake in a spec breaks every replica.
func GroupCauses(causes []api.Finding) (groups [][]api.Finding) {
	for _, cause := range causes {
		i := slices.IndexFunc(groups, func(g []api.Finding) bool { return isSameCause(g[0].Cause, cause.Cause) })
		if i < 0 {
			groups = append(groups, []api.Finding{cause})
		} else {
			groups[i] = append(groups[i], cause)
		}
	}

	return groups
}

// isSameCause reports whether the cause of one pod tells nothing more than that of another.
func isSameCause(a, b api.Cause) bool {
	if a.Pod == "" || b.Pod == "" || a.Reason != b.Reason || a.Container != b.Container || !slices.Equal(a.Log, b.Log) {
		return false
	}

	// The messages of exits differ in how long the container ran.
	hasSameExit := a.ExitCode != nil && b.ExitCode != nil && *a.ExitCode == *b.ExitCode

	hasSameFacts := slices.Equal(DescribeFacts(a.Facts), DescribeFacts(b.Facts))

	return hasSameFacts && (hasSameExit || a.Message == b.Message)
}

// EvidenceLines formats the evidence and the way out of a problem, in as few lines as possible.
func EvidenceLines(p api.Finding) []string {
	detail := strings.ReplaceAll(p.Detail, "\n", " ")
	if p.Pod != "" {
		detail = "Pod " + p.Pod + ": " + detail
	}

	lines := append([]string{detail}, ObservedLines(&p.Cause)...)
	for _, line := range FoldRepeatedLines(p.Log) {
		lines = append(lines, "| "+cleanText(line))
	}

	if p.Fix != "" {
		lines = append(lines, "Fix: "+p.Fix)
	}

	return slices.DeleteFunc(lines, func(line string) bool { return line == "" })
}
