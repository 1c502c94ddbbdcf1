package api

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"
)

// The members of a stateful app, such as the pods of a database, elect their primary themselves. The cluster learns the
// result from the check health.primary: a node reports each pod that passes it. A service can then select only the
// primary, or only the standbys.

// Values of ServiceSpec.Pods.
const (
	PodsReady   = "ready"
	PodsPrimary = "primary"
	PodsStandby = "standby"
)

// SelectsRole reports whether the service selects its pods by health.primary.
func (s ServiceSpec) SelectsRole() bool { return s.Pods == PodsPrimary || s.Pods == PodsStandby }

// PrimaryReport is the report of a node that a pod passes health.primary.
type PrimaryReport struct {
	Since    time.Time `json:"since" doc:"Since when the check passes, by the clock of the node."`
	Revision int64     `json:"revision,omitempty" doc:"Revision of the store when a server first saw the report. It orders the reports of an app, whatever the clocks of the nodes say."`
}

// ChecksPrimary reports whether the pods have health.primary.
func (t PodTemplate) ChecksPrimary() bool { return Deref(t.Health).Primary != nil }

// findNewestReport returns the pod with the newest report among those of one app, or nil. An older report is outdated,
// because its pod is paused or cut off.
func findNewestReport(pods []*Pod) *Pod {
	reporting := slices.DeleteFunc(slices.Clone(pods), func(p *Pod) bool {
		return p.Status.Primary == nil || p.Status.Phase.HasEnded()
	})
	if len(reporting) == 0 {
		return nil
	}

	return slices.MaxFunc(reporting, func(a, b *Pod) int {
		return cmp.Or(
			cmp.Compare(a.Status.Primary.Revision, b.Status.Primary.Revision),
			a.Status.Primary.Since.Compare(b.Status.Primary.Since),
			strings.Compare(a.Meta.Name, b.Meta.Name),
		)
	})
}

// FindPrimary returns the pod with the newest report among those of one app. It returns nil if there is none, or if its
// node is dead.
func FindPrimary(pods []*Pod) *Pod {
	if newest := findNewestReport(pods); newest != nil && newest.Status.Reason != ReasonUnreachable {
		return newest
	}

	return nil
}

// DropOutdatedPrimaries removes all reports but the newest of each app from pods, so that a list shows one primary.
func DropOutdatedPrimaries(pods []*Pod) {
	byApp := map[[2]string][]*Pod{}

	for _, pod := range pods {
		app := [2]string{pod.Meta.Namespace, pod.Spec.App}
		byApp[app] = append(byApp[app], pod)
	}

	for _, members := range byApp {
		newest := findNewestReport(members)

		for _, pod := range members {
			if pod != newest {
				pod.Status.Primary = nil
			}
		}
	}
}

// HasLostPrimary reports whether the app should have a primary, and has none. An app that is new, is resuming
// or has no ready member cannot have elected one.
func (s AppStatus) HasLostPrimary() bool {
	return s.LacksPrimary && s.LastHealthy() != nil && s.Ready > 0 && !s.IsResuming()
}

// SelectPods returns those pods of its app that have the role of the service, and the sorted addresses of those that
// certainly lack it. A pod without the check is in neither result. A service for the primary also has the primary of a
// dead node in neither, until another member takes over: clients may still reach a node that the servers have lost.
func (s ServiceSpec) SelectPods(pods []*Pod) (selected []*Pod, excluded []string) {
	if !s.SelectsRole() {
		return pods, nil
	}

	newest := findNewestReport(pods)
	primary := FindPrimary(pods)

	for _, pod := range pods {
		hasRole := pod == primary
		lacksRole := pod != newest

		// A pod with an outdated report is in neither result for standbys: it may still act as a primary, or may have
		// stepped down without its node having reported that.
		if s.Pods == PodsStandby {
			hasRole = pod.Status.Primary == nil
			lacksRole = pod == newest
		}

		// Nodes end the service's connections to excluded addresses. That of an ended pod may belong to another by now.
		switch {
		case !pod.Spec.ChecksPrimary():
		case hasRole:
			selected = append(selected, pod)
		case lacksRole && pod.Status.IP != "" && !pod.Status.Phase.HasEnded():
			excluded = append(excluded, pod.Status.IP)
		}
	}

	slices.Sort(excluded)

	return selected, excluded
}

// validatePrimary rejects health.primary wherever it has no effect.
func (t PodTemplate) validatePrimary(isStateful bool) error {
	var errs Errors
	if t.ChecksPrimary() && !isStateful {
		errs.Add("health.primary", errors.New("is only for stateful apps: set stateful = {}, or remove it"))
	}

	for _, name := range sortedKeys(t.Sidecars) {
		if Deref(t.Sidecars[name].Health).Primary != nil {
			errs.Addf("sidecars."+keyPath(name)+".health.primary",
				"is only for the main container: move it to health, and give the port as a number")
		}
	}

	return errs.Err()
}
