package app

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Many clients of databases and brokers let their program listen, try to connect for half a minute, and then exit. So
// a release whose pod fails to reach a new destination is watched longer, and the first exit of such a pod fails it.
// The failed connection alone only warns, because the program may work without that destination (decision 111).

const (
	// watchTime is how long such a pod must stay ready. Most of these clients give up after at most 30 seconds.
	watchTime = 35 * time.Second
	// maxUnreached limits AppStatus.Unreached, and so the writes that a crawler or a sender of webhooks causes.
	maxUnreached = 16
)

// recordUnreached returns AppStatus.Unreached with what the pods of the last healthy revision fail to reach now.
// It is stored, because these pods may stop before a new one starts, or try an optional host only at their start.
func recordUnreached(st *api.AppStatus, pods []*api.Pod, startsRollout bool) []api.FailedConnection {
	known := slices.Clip(st.Unreached) // snapshots share it
	if startsRollout && len(known) >= maxUnreached {
		known = known[maxUnreached/2:]
	}

	healthy := st.LastHealthy()
	for _, pod := range pods {
		if healthy != nil && pod.Spec.Revision == healthy.Revision && len(known) < maxUnreached {
			known = append(known, omitKnown(pod.Status.Facts.Connections, known)...)
		}
	}

	return known[:min(len(known), maxUnreached)]
}

// listNewUnreached returns what the pods of the target revision fail to reach, except the known destinations.
func listNewUnreached(s situation) (failed []api.FailedConnection) {
	for _, pod := range s.pods.current {
		if len(pod.Status.Facts.Connections) > 0 && len(failed) < api.MaxFailedConnections {
			added := omitKnown(pod.Status.Facts.Connections, slices.Concat(s.unreached, failed))
			added = slices.DeleteFunc(added, func(c api.FailedConnection) bool { return isToMember(s, c) })
			failed = append(failed, added...)
		}
	}

	return failed[:min(len(failed), api.MaxFailedConnections)]
}

// isToMember reports whether a connection went to a member of the app itself. The members of every clustered program
// dial their peers while the same rollout replaces those, or before the new ones listen.
func isToMember(s situation, c api.FailedConnection) bool {
	host, _, _ := strings.Cut(c.Name, ".")
	ordinal, _ := strconv.Atoi(host[strings.LastIndex(host, "-")+1:])

	return hasPeers(s) && host == api.OrdinalName(s.app.Meta.Name, ordinal) && c.Address != ""
}

// omitKnown returns the failed connections to other destinations than the known ones.
//
// An unknown name has no port, and stands for none: a first apply often looks up its database before that has a
// service, which must not excuse a wrong port in a later release.
func omitKnown(failed, known []api.FailedConnection) []api.FailedConnection {
	return slices.DeleteFunc(slices.Clone(failed), func(c api.FailedConnection) bool {
		return slices.ContainsFunc(known, func(k api.FailedConnection) bool {
			if c.Name != "" && k.Name != "" { // the addresses of a name change
				return c.Name == k.Name && c.Port == k.Port
			}

			return c.Address == k.Address && c.Port == k.Port
		})
	})
}

// isRelease reports whether the rollout in progress replaces a healthy revision with one that has yet to prove itself.
// A first rollout does not: the same apply may still be creating its database.
func (r *revisions) isRelease() bool {
	return r.rollout.Phase == api.RolloutInProgress && !r.isFirst && !r.isResize && !r.rollout.IsRollback()
}

// judgesConnections reports whether the rollout is a release of a version that has not served before. If an undo failed
// at its first exit, the app would return to the version from which the user wants to get away.
func (r *revisions) judgesConnections() bool {
	return r.isRelease() && r.rollout.Reason != api.ReasonUndo
}

// findFatalCause returns why a pod cannot run as declared, or nil. That is the crash loop that its node reports, or in
// a release already the first exit while it fails to reach a new destination.
func findFatalCause(s situation, pod *api.Pod) *api.Cause {
	crash := pod.Status.Crash
	if pod.Status.Fatal != nil || crash == nil {
		return pod.Status.Fatal
	}

	// A pod keeps its Crash after it has recovered. The exit that has paused a release must not fail its next attempt.
	isJudged := s.judgesConnections() && s.isNew(pod) && !hasPeers(s)
	if isJudged && len(omitKnown(crash.Facts.Connections, s.unreached)) > 0 {
		return crash
	}

	return nil
}
