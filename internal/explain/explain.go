package explain

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// IsSupported reports whether objects of the kind have an explanation.
func IsSupported(kind string) bool {
	kinds := []string{api.Apps.Name, api.Jobs.Name, api.Pods.Name, api.Services.Name, api.Routes.Name}
	return slices.Contains(kinds, kind)
}

// Inquiry has what is known only when somebody asks about one object. It adds evidence and notices. Only Edges and
// Trust can change a state: an apply waits for them, and must not see them late.
type Inquiry struct {
	// CanRead reports whether the caller may read an object, or with the name "" those of its kind and namespace.
	CanRead func(api.Ref) bool
	// Events are those of the object, the oldest first. They tell of pods that no longer exist.
	Events []api.Event
	// Version is that of the server. Nodes with this version are known to report the facts of pods.
	Version string
	// Requests are those of the last minutes, or nil.
	Requests *api.RecentRequests
	// ReadError returns an error that a pod has lately logged, or nil. It is nil unless the caller may read logs.
	ReadError func(*api.Pod) *api.LoggedError

	Edges   api.RouteEdges     // only for a route: what the edges have answered
	Trust   []api.TrustProblem // only for a route: replaces what its status says about users and authorities
	Revoked error              // only for a route: why its namespace could not use the hosts again, or nil
}

// Explain returns the state of an object, with its findings and those of what it depends on.
func (c *Cluster) Explain(o api.Any, inquiry Inquiry) api.Explanation {
	c.reset(&inquiry)

	d := c.diagnose(o)
	state := d.getState()
	causes := d.listCauses()
	x := api.Explanation{
		Object:      d.object,
		State:       state.State,
		Activity:    state.Activity,
		Summary:     d.summarize(causes),
		Events:      inquiry.Events,
		Requests:    inquiry.Requests,
		LoggedError: d.readLoggedError(),
	}

	causes = causes[:min(len(causes), maxCauses)]

	// A restored cluster is passive until a user activates it (decision 24).
	if c.IsPassive && !d.hasCause(api.ReasonClusterPassive) {
		passive := newCause(d.object, api.ReasonClusterPassive, "the cluster was restored, and is passive", "")
		passive.Severity = api.SeverityNotice
		causes = append(causes[:min(len(causes), maxCauses-1)], passive)
	}

	for _, f := range causes {
		x.Causes = append(x.Causes, d.advise(f))
	}

	d.addRuledOut(&x)

	return x
}

// summarize returns the state in one line. causes has the worst first.
func (d *diagnosis) summarize(causes []api.Finding) string {
	if len(causes) == 0 {
		return d.summary
	}

	worst := causes[0]

	switch isMild := worst.Severity == api.SeverityNotice || worst.Severity == api.StateDegraded; {
	case d.isSummarized && !isHeadline(worst):
		return d.summary
	case worst.Severity == api.SeverityNotice && worst.Pod != "": // a pod may try an optional host forever
		return d.summary
	case isMild || d.isSummarized:
		return joinSentences(d.summary, "However, "+worst.Message)
	}

	return worst.Message
}

// isHeadline reports whether a cause is a failure that the counts of pods do not show, so that the summary of a
// rollout would hide it.
func isHeadline(f api.Finding) bool {
	return f.Severity == api.StateFailing && f.Object.Kind == api.Apps.Name && f.Pod == "" &&
		(f.Reason == api.ReasonRequestsFailed || f.Reason == api.ReasonUnhealthy)
}
