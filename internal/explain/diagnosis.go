// Package explain diagnoses objects: it finds what is wrong with them, and how to fix that.
//
// Each kind has one function that adds the findings of an object to a diagnosis. Everything that people see selects
// from these: Cluster.Explain for one object, and Cluster.Report for all. So a new fault needs only a line in the
// function of its kind. The controllers, the CLI and the provider use the same words for the causes that they report.
package explain

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// maxCauses is the number of causes in one diagnosis.
const maxCauses = 10

// severities has the mildest first. Those between a notice and degraded are activities: they say what an object does.
var severities = []string{
	api.SeverityNotice,
	api.StateEnded, api.StatePaused, api.StateProgressing, api.StateWaiting, api.StateDeleting,
	api.StateDegraded, api.StateFailing,
}

// rank is higher for a worse severity, and lowest for a healthy state.
func rank(severity string) int { return slices.Index(severities, severity) }

func isWorse(a, b string) bool { return rank(a) > rank(b) }

func isActivity(severity string) bool {
	return isWorse(severity, api.SeverityNotice) && isWorse(api.StateDegraded, severity)
}

// diagnosis has the findings of one object, which are of two sorts:
//   - A problem needs a person, and has lasted long enough. Notifications send its message, so that has no text from a
//     workload. An object is failing exactly if it has a problem.
//   - A cause is the evidence, such as the exit of a pod, or says what the object waits for. A problem covers the
//     causes that explain it, and takes its evidence and its way out from one of them.
type diagnosis struct {
	cluster *Cluster
	object  api.Ref
	pods    []*api.Pod // of an app or job, or the pod itself

	problems []api.Finding
	causes   []api.Finding // the worst first
	notes    []api.Finding // notices that the status of the cluster lists below the problems

	activity api.ObjectState // what the object does, whatever its findings are; zero if it only works
	summary  string          // the state in one line, from the status of the object

	isBusy       bool        // the activity is more than a symptom, such as a rollout, and so is shown beside a failure
	isSummarized bool        // the summary already says what is wrong
	isUndecided  bool        // not healthy, but without a problem: an earlier problem stays open
	main         api.Finding // see addMainProblem
	waitsFor     []string    // nodes whose problems cover it
	exits        []string    // the kinds of exits that addLastExits has added
}

// diagnose returns the diagnosis of an object. Callers must not change it.
func (c *Cluster) diagnose(o api.Any) *diagnosis {
	if d := c.diagnoses[o.Ref()]; d != nil {
		return d
	}

	d := &diagnosis{cluster: c, object: o.Ref()}

	// The problems of an object that is being deleted need nobody. A pod has none, and says why it does not stop.
	if _, isPod := o.(*api.Pod); o.GetMeta().IsDeleting() && !isPod {
		d.setActivity(api.StateDeleting, "", describeDeletion(o))
	} else {
		d.addFindings(o)
	}

	// A failure that needs nobody yet, such as the first crash of a pod, must not show as one that status omits.
	for i, cause := range d.causes {
		if cause.Severity == api.StateFailing && cause.CoveredBy.Reason == "" && d.object.Kind != api.Pods.Name {
			d.causes[i].Severity = api.StateDegraded
		}
	}

	c.diagnoses[d.object] = d

	return d
}

func (d *diagnosis) addFindings(o api.Any) {
	switch o := o.(type) {
	case *api.App:
		d.diagnoseApp(o)
	case *api.Job:
		d.diagnoseJob(o)
	case *api.Pod:
		d.diagnosePod(o)
	case *api.Service:
		d.diagnoseService(o)
	case *api.Route:
		d.diagnoseRoute(o)
	case *api.Volume:
		d.diagnoseVolume(o)
	case *api.Node:
		d.diagnoseNode(o)
	case *api.NodePool:
		d.diagnosePool(o)
	case *api.Server:
		d.diagnoseServer(o)
	case *api.Network:
		d.diagnoseNetwork()
	case *api.Namespace:
		d.diagnoseNamespace(o)
	case *api.Notification:
		d.diagnoseNotification(o)
	case *api.Token:
		d.diagnoseToken(o)
	case *api.Image:
		d.diagnoseImage(o)
	}
}

// describeDeletion returns what the deletion of an object waits for, if its status tells.
func describeDeletion(o api.Any) string {
	app, _ := o.(*api.App)
	job, _ := o.(*api.Job)

	return cmp.Or(api.Deref(app).Status.Message, api.Deref(job).Status.Message, "it is being deleted")
}

// setActivity sets what the status of the object says that it does, and makes that the summary.
func (d *diagnosis) setActivity(state string, reason api.Reason, summary string) {
	d.activity = api.ObjectState{State: state, Reason: reason}
	d.summary = summary
	d.isSummarized = true
}

// setPaused sets that the object is paused with its namespace.
func (d *diagnosis) setPaused() {
	d.setActivity(api.StatePaused, "",
		"its namespace is paused until somebody runs "+api.ResumeCommand(d.object.Namespace))
}

// addToSummary appends a sentence, without its full stop, to the summary.
func (d *diagnosis) addToSummary(format string, args ...any) {
	d.summary = joinSentences(d.summary, fmt.Sprintf(format, args...))
}

// getState returns the state that the worst finding gives the object, with the activity beside it.
func (d *diagnosis) getState() api.ObjectState {
	state := d.activity

	switch {
	case len(d.problems) > 0:
		worst := d.problems[max(0, slices.IndexFunc(d.problems, IsOutage))]
		state = api.ObjectState{State: api.StateFailing, Reason: worst.Reason}

		// Pods are ready between two crashes, and a list would say "app unavailable" beside "1 of 1 pods are ready".
		if d.object.Kind == api.Apps.Name && IsCrash(worst.RootCause) {
			state.Reason = worst.RootCause
		}
	case len(d.causes) > 0 && isWorse(d.causes[0].Severity, api.StateDeleting):
		worst := d.causes[0]
		state = api.ObjectState{State: worst.Severity, Reason: worst.Reason, Since: worst.Since}
	}

	if state.State != d.activity.State && (d.isBusy || d.activity.State == api.StatePaused) {
		state.Activity = d.activity.State
	}

	state.Object = d.object
	state.State = cmp.Or(state.State, api.StateHealthy)
	state.WaitsFor = d.waitsFor

	return state
}

// newCause returns a cause with a way out that has no operation. With the fix "", Cluster.advise looks for one.
func newCause(about api.Ref, reason api.Reason, message, fix string) api.Finding {
	return api.Finding{Object: about, Reason: reason, Message: message, Fix: fix}
}

// addCause adds a cause that is stored in a status, or derived from one.
func (d *diagnosis) addCause(severity string, about api.Ref, c api.Cause, since time.Time) {
	d.add(severity, api.Finding{Object: about, Cause: c, Since: since})
}

// add adds a cause, unless the diagnosis has the same one. In a full list, it displaces a milder one.
func (d *diagnosis) add(severity string, f api.Finding) {
	f.Severity = severity

	if isActivity(severity) && isWorse(severity, d.activity.State) {
		d.activity = api.ObjectState{State: severity, Reason: f.Reason, Since: f.Since}
	}

	if i := slices.IndexFunc(d.causes, func(known api.Finding) bool { return isRepeated(known, f) }); i >= 0 {
		// A failed rollout keeps the message of its time. That of its pod comes later, and has the time of the next try.
		if isOfPull(f.Reason) {
			d.causes[i].Message = f.Message
		}

		// Of several pods on a dead node, only a later one may need its confirm-off.
		if d.causes[i].Fix == "" {
			d.causes[i].Advice = f.Advice
		}

		if !isWorse(severity, d.causes[i].Severity) {
			return
		}

		d.causes = slices.Delete(d.causes, i, i+1)
	}

	at := slices.IndexFunc(d.causes, func(known api.Finding) bool { return isWorse(severity, known.Severity) })
	if at < 0 {
		at = len(d.causes)
	}

	d.causes = slices.Insert(d.causes, at, f)
	d.causes = d.causes[:min(len(d.causes), maxCauses)]
}

// isRepeated reports whether two causes are the same one of the same pod. Repeated exits of one container are one
// cause, even if their messages have different counts.
func isRepeated(a, b api.Finding) bool {
	isAttempt := a.ExitCode != nil && b.ExitCode != nil || isOfPull(a.Reason)
	return a.Reason == b.Reason && a.Pod == b.Pod && (isAttempt && a.Container == b.Container || a.Message == b.Message)
}

func isOfPull(r api.Reason) bool {
	return r == api.ReasonImageUnavailable || r == api.ReasonPullRefused
}

// addWarnings adds probable mistakes in a declaration. They are notices, so that apply only warns: the user may intend
// them, or another configuration may correct them later.
func (d *diagnosis) addWarnings(warnings ...api.Finding) {
	for _, f := range warnings {
		d.add(api.SeverityNotice, f)
	}
}

func (d *diagnosis) hasCause(reason api.Reason) bool {
	return slices.ContainsFunc(d.causes, func(f api.Finding) bool { return f.Reason == reason })
}

// reasonRE matches well-formed reasons. Those of pods and nodes come from nodes, which are not trusted.
var reasonRE = regexp.MustCompile(`^[a-z_]{1,40}$`)

// nameRootCause returns a finding with its root cause at the end of its message.
func nameRootCause(f api.Finding) api.Finding {
	switch {
	case !reasonRE.MatchString(string(f.RootCause)):
		f.RootCause = ""
	case f.RootCause != f.CoveredBy.Reason: // otherwise the message describes the cover
		f.Message += " (" + f.RootCause.Words() + ")"
	}

	return f
}

// addProblem adds a problem of the object. It covers the causes that have its reason or its root cause.
func (d *diagnosis) addProblem(p api.Finding) {
	d.addProblemOf(p, func(f api.Finding) bool { return f.Reason == p.Reason || f.Reason == p.RootCause })
}

// addMainProblem adds the problem from which the clients of the object suffer. It covers all that fails or waits so
// far. A restart or a drain may only happen at the same time.
func (d *diagnosis) addMainProblem(p api.Finding) {
	d.addProblemOf(p, func(f api.Finding) bool {
		return f.Severity == api.StateFailing || f.Severity == api.StateWaiting
	})
	d.main = d.problems[len(d.problems)-1]
}

func (d *diagnosis) addProblemOf(p api.Finding, isExplainedBy func(api.Finding) bool) {
	p.Object = d.object
	p.Severity = api.StateFailing

	for i, f := range d.causes {
		if f.CoveredBy.Reason == "" && isExplainedBy(f) {
			d.causes[i].CoveredBy = p.ID()
		}
	}

	d.problems = append(d.problems, nameRootCause(p))
}

// addProblemIf adds a problem that one field of a status shows. detail is "" if there is no such problem.
func (d *diagnosis) addProblemIf(detail string, reason api.Reason, message string) {
	if detail != "" {
		d.addProblem(api.Finding{Reason: reason, Message: message, Detail: detail})
	}
}

// addNote adds what a team should know, although nothing is broken.
func (d *diagnosis) addNote(f api.Finding) {
	f.Object = d.object
	f.Severity = api.SeverityNotice
	d.notes = append(d.notes, f)
}

// findEvidence returns the covered cause that is the root cause of a problem, or else the worst one, or nil.
func (d *diagnosis) findEvidence(p api.Finding) (evidence *api.Finding) {
	for i, f := range d.causes {
		switch {
		case f.CoveredBy != p.ID():
		case f.Reason == p.RootCause:
			return &d.causes[i]
		case evidence == nil:
			evidence = &d.causes[i]
		}
	}

	return evidence
}

// listCauses returns the causes, and in the form of a cause each problem that covers none. The worst come first.
func (d *diagnosis) listCauses() (causes []api.Finding) {
	for _, p := range d.problems {
		if d.findEvidence(p) != nil {
			continue
		}

		p.Message = nameObject(p.Object) + " " + p.Message
		if p.Detail != "" {
			p.Message += ": " + p.Detail
		}

		p.Detail = ""
		p.CoveredBy = p.ID()
		causes = append(causes, p)
	}

	return append(causes, d.causes...)
}

// isCovered reports whether the object only suffers from the problem of another one.
func (d *diagnosis) isCovered() bool { return d.main.CoveredBy.Reason != "" }
