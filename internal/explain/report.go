package explain

import (
	"cmp"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

const (
	maxNamedAffected = 3               // apps that the problem of a node names
	rollbackAlert    = 5 * time.Minute // how long notifications and the history get a rollback that ended well
)

// ProblemKinds are the kinds that a reader must be allowed to read in order to get all problems.
var ProblemKinds = []api.AnyKind{
	api.Nodes, api.Servers, api.Notifications, api.Apps, api.Jobs, api.Routes, api.Volumes, api.Images, api.Pods,
	api.NodePools, api.Services,
}

// Report has the findings of all objects that the status of the cluster lists.
type Report struct {
	// Problems includes those that another one covers. Those of the cluster and its machines come first, because they
	// can cause the others.
	Problems []api.Finding
	// Notes are notices: nothing is broken.
	Notes []api.Finding
	// States has the objects that are not healthy. They show a fault at every object that suffers from it.
	States []api.ObjectState
	// Undecided has the objects that are not healthy, and have no problem of their own: their pods are starting, or
	// the problem of another object covers them. An earlier problem of such an object has not ended.
	Undecided map[api.Ref]bool
	// Rollbacks has the notes about recent rollbacks. Unlike other notices, they are sent and recorded once.
	Rollbacks []api.Finding
	// Size is the number of objects that were diagnosed, with their pods.
	Size int
}

// Report diagnoses all objects. Its time is linear in their number.
func (c *Cluster) Report() Report {
	c.reset(nil)

	report := Report{Undecided: map[api.Ref]bool{}}
	report.add(c.diagnose(&api.Network{Kind: api.Networks.Name, Meta: api.Meta{Name: api.NetworkName}}))

	for _, kind := range slices.Concat(ProblemKinds, []api.AnyKind{api.Namespaces, api.Tokens}) {
		// There are too many pods, and their apps and jobs have their findings.
		if kind.Info().Name == api.Pods.Name {
			continue
		}

		for _, o := range c.Objects.List(kind, "") {
			report.add(c.diagnose(o))
		}
	}

	if c.IsPassive {
		report.Problems = append(report.Problems, api.Finding{
			Object:   api.Ref{Kind: "Cluster", Name: "restored"},
			Reason:   api.ReasonClusterPassive,
			Severity: api.StateFailing,
			Message:  "is passive: it makes no backups, starts no scheduled jobs and sends no notifications",
			Fix:      api.PassiveFix,
		})
	}

	slices.SortFunc(report.States, func(a, b api.ObjectState) int { return compareRefs(a.Object, b.Object) })
	slices.SortFunc(report.Problems, func(a, b api.Finding) int {
		return cmp.Or(compareRefs(a.Object, b.Object), cmp.Compare(a.Reason, b.Reason))
	})

	return report
}

func compareRefs(a, b api.Ref) int {
	return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name))
}

func (r *Report) add(d *diagnosis) {
	r.Size += 1 + len(d.pods)

	if state := d.getState(); state.State != api.StateHealthy {
		r.States = append(r.States, state)
	}

	if d.isUndecided || d.isCovered() {
		r.Undecided[d.object] = true
	}

	for _, p := range d.problems {
		r.Problems = append(r.Problems, d.complete(p))
	}

	for _, note := range d.notes {
		r.Notes = append(r.Notes, note)

		if note.Reason == api.ReasonRolledBack && clock.Since(note.Since, d.cluster.Now) < rollbackAlert {
			r.Rollbacks = append(r.Rollbacks, note)
		}
	}
}

// complete returns a problem with the evidence and the way out of its cause.
func (d *diagnosis) complete(p api.Finding) api.Finding {
	cause := d.findEvidence(p)
	if cause == nil {
		return d.advise(p)
	}

	evidence := d.advise(*cause)
	reason, message := p.Reason, p.Message

	p.Cause = evidence.Cause
	p.Reason, p.Message = reason, message
	p.Facts = selectFacts(&evidence.Cause)
	p.Detail = evidence.Message
	p.Advice = evidence.Advice

	// The message of an observation is its fact.
	if IsObservation(evidence.Reason) {
		p.Facts = api.PodFacts{}
	}

	return p
}

// SelectProblems returns the problems for a reader, who gets the objects that isShown accepts. A fault is reported
// once, at its cause: a covered problem is left out if the reader gets its cover. The problem of a node names the apps
// that wait for it instead.
func (r Report) SelectProblems(isShown func(api.Ref) bool) (problems []api.Finding) {
	affected := map[string][]string{} // apps by node

	for _, s := range r.States {
		for _, node := range s.WaitsFor {
			if s.Object.Kind == api.Apps.Name && isShown(s.Object) {
				affected[node] = append(affected[node], s.Object.Namespace+"/"+s.Object.Name)
			}
		}
	}

	for _, p := range r.Problems {
		if !isShown(p.Object) || p.CoveredBy.Reason != "" && isShown(p.CoveredBy.Object) {
			continue
		}

		if apps := affected[p.Object.Name]; len(apps) > 0 && isNodeOutage(p) {
			p.Message += ", which affects " + human.List(apps, maxNamedAffected)
		}

		problems = append(problems, p)
	}

	return problems
}

func isNodeOutage(p api.Finding) bool {
	return p.Reason == api.ReasonNodeDown || p.Reason == api.ReasonNodeNotReady
}

// TopicOf returns what identifies a problem while its reason changes. An app that goes from degraded to unavailable
// has one incident, not two.
func TopicOf(p api.Finding) api.FindingID {
	topic := p.ID()

	switch p.Reason {
	case api.ReasonAppDegraded, api.ReasonNoPrimary, api.ReasonRolloutFailed:
		topic.Reason = api.ReasonAppUnavailable
	case api.ReasonNodeNotReady, api.ReasonNodeDegraded:
		topic.Reason = api.ReasonNodeDown
	case api.ReasonBackupOverdue:
		topic.Reason = api.ReasonBackupFailed
	case api.ReasonJobStuck:
		topic.Reason = api.ReasonJobFailed
	case api.ReasonCertificateExpiring:
		topic.Reason = api.ReasonCertificateNotIssued
	}

	return topic
}

// IsOutage reports whether a problem is among the worst of its topic.
func IsOutage(p api.Finding) bool {
	return p.Reason == api.ReasonAppUnavailable || p.Reason == api.ReasonNoPrimary || p.Reason == api.ReasonNodeDown
}

// IsCrash reports whether a cause means that pods fail repeatedly. They may be ready in between.
func IsCrash(cause api.Reason) bool {
	return cause == api.ReasonCrashLoop || cause == api.ReasonOutOfMemory || cause == api.ReasonPodFailed
}
