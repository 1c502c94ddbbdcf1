package app

import (
	"maps"
	"reflect"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// hasData reports whether a new version of an app can leave data that the previous one cannot read.
func hasData(spec api.AppSpec) bool {
	return spec.Stateful != nil || spec.Writes() != "" || spec.StaysWithHost()
}

// listUpgraded returns the ordinals that have started with a change since the last complete rollout. They may have
// converted their data, so by default they never get the previous version again (decision 103). The pods of any other
// app that writes data share the ordinal 0.
//
// pods must include those that have ended, or belong to a superseded rollout: a report may be their first and last.
func listUpgraded(app *api.App, pods []*api.Pod) []int {
	ro := app.Status.Rollout
	upgraded := slices.Clone(ro.Upgraded)

	healthy := app.Status.LastHealthy()
	if ro.Phase == api.RolloutComplete || ro.IsRollback() || healthy == nil || !hasData(app.Effective) {
		return upgraded
	}

	for _, pod := range pods {
		// A pod from before the last complete rollout may still be stopping.
		isRecent := pod.Spec.Revision == ro.Revision || pod.Meta.CreatedAt.After(healthy.EndedAt)
		isChanged := pod.Spec.Revision != healthy.Revision && isRecent
		ordinal := 0

		if app.Effective.Stateful != nil {
			// A member that a change of replicas adds may have joined the others.
			isAdded := healthy.Revision == ro.Revision && !pod.Meta.CreatedAt.Before(ro.StartedAt)
			isChanged = isChanged || isAdded
			ordinal = ordinalOf(pod)
		}

		if isChanged && !slices.Contains(upgraded, ordinal) && mayHaveConverted(app, pod, healthy) {
			upgraded = append(upgraded, ordinal)
		}
	}

	return upgraded
}

// mayHaveConverted reports whether a new container of a pod has started, and the pod has had access to the data.
// Readiness is too late, because programs convert their data before they open a port.
func mayHaveConverted(app *api.App, pod *api.Pod, healthy *api.Rollout) bool {
	started := pod.Spec.All()
	maps.DeleteFunc(started, func(name string, _ api.Container) bool { return !mayHaveStarted(pod, name) })

	hasAccess := app.Effective.Stateful != nil
	for _, c := range started {
		hasAccess = hasAccess || api.PodTemplate{Container: c}.WritesData()
	}

	if !hasAccess || len(started) == 0 {
		return false
	}

	if _, hasMain := started[api.MainContainer]; hasMain || !maps.Equal(pod.Spec.Contents, healthy.Contents) {
		return true
	}

	// An unchanged init container or sidecar is the previous version, and may start although the main image is missing.
	previous := readRevision(app, healthy).template
	if app.Effective.Stateful != nil {
		previous, _ = previous.WithOrdinalVolumes(ordinalOf(pod))
	}

	before := previous.All()
	for name, c := range started {
		if !reflect.DeepEqual(c, before[name]) {
			return true
		}
	}

	return false
}

// mayHaveStarted reports whether the program of a container has run, or nobody can tell.
func mayHaveStarted(pod *api.Pod, name string) bool {
	st := pod.Status
	c := st.Containers[name]

	// A node may start a container, and fail before it has reported that.
	isUnreported := st.Reason == api.ReasonUnreachable || st.Phase == api.PhaseLost
	if isUnreported && pod.Spec.Node != "" && st.Fatal == nil {
		return true
	}

	isRunning := st.Phase == api.PhaseRunning || st.Ready || !st.StartedAt.IsZero()
	if c.State == api.ContainerRunning || (name == api.MainContainer && isRunning) {
		return true
	}

	// A node reports a refused start as an exit, but no process has run.
	if fatal := api.Deref(st.Fatal); fatal.Reason == api.ReasonCannotStart && fatal.Container == name {
		return false
	}

	// All containers of an ended pod count as exited, also those that have never run.
	return c.Last != nil || (c.State == api.ContainerExited && !st.Phase.HasEnded())
}
