package api

import "time"

// A restored cluster is passive until a person activates it, because the original may still run. It has the
// original's credentials, and uses none of them to change anything outside of itself.

// ReasonClusterPassive is the reason of whatever waits for the activation of the cluster.
const ReasonClusterPassive Reason = "cluster_passive"

// ActivatePath is the path at which an admin activates the cluster (POST).
const ActivatePath = "/v1/activate"

// PassiveWarning tells people what a passive cluster does not do.
const PassiveWarning = "This cluster was restored from a snapshot, and is passive: it uploads no backups or " +
	"snapshots, attaches no CSI volumes, signs no identity tokens, starts no scheduled jobs, orders no ACME " +
	"certificates and takes over no external addresses. " + PassiveFix

// PassiveFix is the way out of ReasonClusterPassive.
const PassiveFix = "If the original cluster is off for good, run clusterd activate. Never activate a recovery drill."

// DescribePassive returns the message for one thing that a passive cluster does not do, such as "makes no backups".
func DescribePassive(effect string) string {
	return "the restored cluster is passive, and " + effect + ": if the original is off for good, run clusterd activate"
}

// PassiveSince returns when a passive cluster was restored, and the zero time for an active one. The default
// namespace stands for the cluster, because it is never deleted. It may be nil.
func PassiveSince(defaultNamespace *Namespace) time.Time {
	return Deref(defaultNamespace).Status.PassiveSince
}
