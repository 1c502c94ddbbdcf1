package explain

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

func (d *diagnosis) diagnoseService(s *api.Service) {
	st := &s.Status

	d.summary = "forwards connections to " + human.Count(st.Endpoints, "pod") + " of " + s.Spec.DescribeTarget()
	if s.Spec.IsHeadless() {
		d.summary = fmt.Sprintf("resolves to %d ready pods of %s", st.Endpoints, s.Spec.DescribeTarget())
	}

	if ports := listTCPPorts(s); len(ports) > 0 {
		d.addToSummary("It has TCP %s", formatPorts(ports))
	}

	switch {
	case s.Spec.IsOutside():
		d.summary = "resolves to " + s.Spec.DescribeTarget() + ", which the cluster does not check"
		return
	case st.Reason == api.ReasonPaused:
		d.setPaused()
		return
	case st.Reason == api.ReasonAppMissing && st.Endpoints > 0:
		const fix = "Create the app, or correct the attribute apps of the service."
		d.addWarnings(newCause(d.object, st.Reason, st.Message, fix))
	case st.Reason == api.ReasonSleeping:
		d.summary = st.Message + ". Until then, other connections are refused"
	case st.Reason == api.ReasonNoReplicas:
		d.add(api.StateWaiting, newCause(d.object, st.Reason, st.Message+", so connections are refused",
			"Raise replicas of the app. To see who has changed it: "+
				inNamespace("clusterd changes app/"+s.Spec.App, s.Meta.Namespace)))
	case st.Endpoints == 0:
		const refused = "the app has no ready pod: connections are refused"
		d.setActivity(api.StateWaiting, st.Reason, cmp.Or(st.Message, refused))

		if api.Deref(s.Effective.AllPorts) && st.Reason == api.ReasonPodsNotReady {
			d.addToSummary("Until a pod is ready, connections go to the running pods, but requests of routes do not")
		}

		if api.Deref(s.Effective.PublishNotReady) && st.Reason == api.ReasonPodsNotReady {
			d.addToSummary("The name resolves to the running pods")
		}
	}

	for _, name := range s.Spec.ListApps() {
		if app := find(d.cluster, api.Apps, s.Meta.Namespace, name); app != nil {
			d.addBackend(s, d.cluster.diagnose(app))
		}
	}

	if external := st.External; external.Reason != "" {
		d.addToSummary("Its external address does not answer")
		d.isSummarized = true

		cause := api.Cause{Reason: external.Reason, Node: external.Node, Message: external.Message}
		d.addCause(api.StateWaiting, d.object, cause, time.Time{})
	} else if external.Node != "" {
		d.addToSummary("Node %s holds %s", external.Node, external.FormatAddresses())
	}

	if d.cluster.inquiry != nil { // a report lists no warnings
		d.addWarnings(FindAccessProblems(s, d.cluster.findBackend(s))...)
	}
}

// addBackend adds the findings of an app of a service, as far as its clients suffer from them. The service fails if
// they are refused, and the problem of the app covers that.
func (d *diagnosis) addBackend(s *api.Service, app *diagnosis) {
	d.pods = append(d.pods, app.pods...)

	isClosed := slices.ContainsFunc(app.pods, func(p *api.Pod) bool { return p.Status.Ready && closesPortOf(s, p) })
	isRefused := s.Status.Endpoints == 0 || isClosed && app.main.RootCause == api.ReasonPortClosed
	isShort := isShortOfPods(app.main) && (isClosed || app.main.RootCause != api.ReasonPortClosed)

	for _, f := range app.listCauses() {
		isOfMain := app.main.Reason != "" && f.CoveredBy == app.main.ID()

		switch {
		case f.Object.Kind == api.Apps.Name && !isOfMain && f.Severity != api.StateWaiting: // such as a rollback
		// A canary that waits refuses nobody, and failed requests may be those of another route.
		case f.Reason == api.ReasonCanaryHeld || f.Reason == api.ReasonRequestsFailed && f.Pod == "":
		case isRefused:
			d.include(f.Severity, f)
		case isShort && isOfMain, isClosed && f.Reason == api.ReasonPortClosed:
			d.include(api.StateDegraded, f)
		default:
			d.include(api.SeverityNotice, f)
		}
	}

	if isRefused && app.main.Reason != "" && d.main.Reason == "" {
		d.addMainProblem(api.Finding{
			Reason:    api.ReasonAppUnavailable,
			Message:   "refuses connections, because app " + app.object.Name + " " + app.main.Message,
			CoveredBy: app.main.ID(),
		})
	}
}
