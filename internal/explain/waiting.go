package explain

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ChooseVerb returns the verb between an object and its state: a pod is failing, but it has ended.
func ChooseVerb(state string) string {
	if state == api.StateEnded {
		return "has"
	}

	return "is"
}

// DescribeWait shortens an explanation for someone who waits for its object: the state, and the first cause with its
// fix. Log lines are left out, because they would change with every restart.
func DescribeWait(x api.Explanation) string {
	lines := []string{fmt.Sprintf("%s %s %s: %s", x.Object, ChooseVerb(x.State), x.State, x.Summary)}
	if len(x.Causes) == 0 {
		return lines[0]
	}

	first := x.Causes[0]
	first.Log = nil

	details := CauseLines(&first.Cause)
	if strings.Contains(x.Summary, first.Message) {
		details = details[1:]
	}

	lines = append(lines, details...)
	if first.Fix != "" {
		lines = append(lines, "Fix: "+first.Fix)
	}

	return strings.Join(lines, "\n  ")
}

// ListRolloutWarnings returns what speaks against the version of a rollout, although that has not failed.
func ListRolloutWarnings(ro *api.Rollout) []string {
	warnings := ListCheckWarnings(ro.Checks)
	for _, c := range ro.Unreached {
		warnings = append(warnings, "the new version "+DescribeConnection(c))
	}

	return warnings
}

// ListCheckWarnings returns what visitors may notice although the rollout has not failed, for people. c may be nil.
func ListCheckWarnings(c *api.RolloutChecks) (warnings []string) {
	if c == nil {
		return nil
	}

	for _, page := range c.FrontPages {
		name := "the front page " + page.URL

		// Without an old pod, a refused connection may be a slow start, and 404 may be right.
		isWorse := !page.New.IsServed() && (page.Old.IsServed() || (page.Old.WasAsked() && page.New.Reason != ""))

		switch {
		case page.New.Status >= http.StatusInternalServerError, page.New.Reason == api.ReasonRedirectLoop, isWorse:
			warnings = append(warnings, fmt.Sprintf("%s fails (%s)", name, page.New))
		case page.Old.IsServed() && page.New.Location != "" && page.New.Location != page.Old.Location:
			warnings = append(warnings, name+" now redirects to "+page.New.Location)
		case page.HasShrunk():
			warnings = append(warnings,
				fmt.Sprintf("%s has %d bytes instead of %d", name, page.New.Bytes, page.Old.Bytes))
		case page.Old.IsServed() && page.New.Location != page.Old.Location:
			warnings = append(warnings, name+" no longer redirects to "+page.Old.Location)
		case page.IsMuchSlower():
			warnings = append(warnings,
				fmt.Sprintf("%s takes %d ms instead of %d", name, page.New.Millis, page.Old.Millis))
		}
	}

	if c.IsUnanswered {
		warnings = append(warnings, "no edge has answered the question about its front pages")
	}

	if c.Warning != "" {
		warnings = append(warnings, c.Warning)
	}

	return warnings
}

// SelectForApply leaves the causes of a route that concern its apply, and gives it the state of the worst. Requests
// have failed before this apply, which may be the repair. Pods belong to the apply of their app, unless the route
// waits for them. And a service that is missing is no failure yet, because the same apply may create it.
func SelectForApply(x *api.Explanation) {
	x.Causes = slices.DeleteFunc(x.Causes, func(c api.Finding) bool {
		// The access rules of an app or its namespace may refuse the route's own requests.
		isOfApp := slices.Contains([]string{api.Apps.Name, api.Volumes.Name, api.Namespaces.Name}, c.Object.Kind)
		isOfBackend := c.Pod != "" || c.Node != "" || isOfApp && c.Reason != api.ReasonAccessDenied
		isHarmless := c.Severity == api.StateDegraded || c.Severity == api.SeverityNotice && isOfBackend
		// A problem that has no cause is about the route before this apply.
		isOutdated := c.Severity == api.StateFailing && c.CoveredBy == c.ID()

		return c.Reason == api.ReasonRequestsFailed || IsObservation(c.Reason) || isHarmless || isOutdated
	})

	switch {
	case x.State != api.StateFailing && x.State != api.StateDegraded:
	case len(x.Causes) == 0 || x.Causes[0].Severity == api.SeverityNotice:
		x.State = cmp.Or(x.Activity, api.StateHealthy)
	default:
		x.State = x.Causes[0].Severity
	}
}
