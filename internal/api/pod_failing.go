package api

import (
	"slices"
	"time"
)

// FailingCheck is reported for a pod of a stateless app that was ready, and fails the single check that decides about
// both its readiness and its restarts. If all pods fail together, the fault is probably outside them (decision 61).
type FailingCheck struct {
	Since              time.Time `json:"since" doc:"When the pod stopped being ready. A restart for the check does not change it."`
	AcceptsConnections bool      `json:"accepts_connections,omitempty" doc:"Its containers run, and the check has not found its port closed."`
}

// ListFailingPods returns the pods of an app that report a FailingCheck. It leaves out all revisions but the last
// healthy one, because the others must prove themselves by that check. The app may be nil.
func ListFailingPods(app *App, pods []*Pod) (failing []*Pod) {
	if app == nil || app.Status.IsSleeping() {
		return nil
	}

	healthy := app.Status.LastHealthy()
	if healthy == nil {
		return nil
	}

	for _, p := range pods {
		if p.Status.Failing != nil && p.Spec.Revision == healthy.Revision && IsRunningUnready(p) {
			failing = append(failing, p)
		}
	}

	return failing
}

// IsRunningUnready reports whether a pod has started and does not stop, but its node reports that it is not ready.
func IsRunningUnready(p *Pod) bool {
	st := &p.Status
	return st.Phase == PhaseRunning && !st.Ready && !p.Meta.IsDeleting() && st.Reason != ReasonUnreachable
}

// HasRestartedWhileFailing reports whether a pod with a FailingCheck was restarted for it, or is about to start again.
func HasRestartedWhileFailing(p *Pod) bool {
	last := p.Status.Containers[MainContainer].Last
	return p.Status.Failing != nil && last != nil && last.At.After(p.Status.Failing.Since)
}

// MayServeWhileFailing reports whether a pod fails its check, but accepts connections in the run that has been ready.
func MayServeWhileFailing(p *Pod) bool {
	return Deref(p.Status.Failing).AcceptsConnections && IsRunningUnready(p) && !HasRestartedWhileFailing(p)
}

// ListFailOpenPods returns the pods of an app that get connections although they fail their check, because no pod is
// ready. They can often answer the requests that do not need what the check has found broken.
func ListFailOpenPods(app *App, pods []*Pod) []*Pod {
	if slices.ContainsFunc(pods, AcceptsConnections) {
		return nil
	}

	open := slices.DeleteFunc(ListFailingPods(app, pods), func(p *Pod) bool {
		return !p.Status.Failing.AcceptsConnections || p.Status.IP == ""
	})

	// A restarted program may listen before it can answer anything, so it is the last resort.
	if proven := slices.DeleteFunc(slices.Clone(open), HasRestartedWhileFailing); len(proven) > 0 {
		return proven
	}

	return open
}
