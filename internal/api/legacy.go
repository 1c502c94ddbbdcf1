package api

import (
	"fmt"
	"strings"
)

// Earlier versions stored some facts only as text. Only this file may read that text; all
// other code uses reasons and fields. It can be removed when no cluster has servers or objects
// of level 3.

// reasonOOM is the name of ReasonOutOfMemory in explanations of earlier servers.
const reasonOOM Reason = "oom"

// Current returns the current name of a reason that an earlier version may have written.
func (r Reason) Current() Reason {
	if r == reasonOOM {
		return ReasonOutOfMemory
	}

	return r
}

const rollbackPrefix = "rollback of generation "

// RollbackReason returns the reason of a rollout that restores the spec before generation.
// Servers of level 3 recognize a rollback only by this text.
func RollbackReason(generation int64) string { return fmt.Sprint(rollbackPrefix, generation) }

// wasRollback reports whether a rollout without RollbackOf is a rollback. Only earlier
// versions omit the field.
func wasRollback(r *Rollout) bool { return strings.HasPrefix(r.Reason, rollbackPrefix) }

// WithLegacyFacts returns the cause with the facts that earlier versions stored only in the
// message.
func (c Cause) WithLegacyFacts() Cause {
	c.Reason = c.Reason.Current()
	switch c.Reason {
	case ReasonCrashLoop, ReasonExited, ReasonCannotStart:
		c.StorageFull = c.StorageFull || strings.Contains(c.Message, " full")
	case Unschedulable:
		if _, node, ok := strings.Cut(c.Message, " is on node "); ok && c.DataNode == "" {
			c.DataNode, _, _ = strings.Cut(node, " ")
		}
	}

	return c
}

// currentReason returns the reason of a status. Servers and agents before 0.1.0 stored some
// statuses with only a message.
func currentReason(reason Reason, message string) Reason {
	if reason == "" && message != "" {
		return ReasonUnspecified
	}

	return reason
}

// CurrentReason returns Reason, or ReasonUnspecified if an earlier version stored the status.
func (s *AppStatus) CurrentReason() Reason { return currentReason(s.Reason, s.Message) }

// CurrentReason returns Reason, or ReasonUnspecified if an earlier version stored the status.
func (s *ServiceStatus) CurrentReason() Reason { return currentReason(s.Reason, s.Message) }

// CurrentReason returns Reason, or ReasonUnspecified if an earlier version stored the status.
func (s *NamespaceStatus) CurrentReason() Reason { return currentReason(s.Reason, s.Message) }

// CurrentReason returns Reason, or ReasonUnspecified if an earlier version stored the status.
func (s *VersionedStatus) CurrentReason() Reason { return currentReason(s.Reason, s.Message) }

// HasProblem reports whether the node has a problem with the volume.
func (d VolumeData) HasProblem() bool { return currentReason(d.Reason, d.Message) != "" }
