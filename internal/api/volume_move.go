package api

import (
	"cmp"
	"fmt"
	"time"
)

// A move copies the file of a local volume from a source node to a target in rounds, each with the changes since the
// previous one. The pods stop only for the last round. The commit then makes the target the volume's node.

// MoveStep is how far the move of a volume has come. Within one attempt it only goes forward:
//
//	waiting → copying → stopping → switching ═commit═► verifying → mismatch
//	   ▲─────────┴──────────┴───────────┘
type MoveStep string

const (
	MoveWaiting   MoveStep = "waiting"   // no attempt is in progress
	MoveCopying   MoveStep = "copying"   // the source copies while the pods run
	MoveStopping  MoveStep = "stopping"  // the pods stop, and no other starts
	MoveSwitching MoveStep = "switching" // the source sends the rest
	MoveVerifying MoveStep = "verifying" // the target has the volume, and the source compares its file
	MoveMismatch  MoveStep = "mismatch"  // that comparison has failed, so the source keeps its file
)

// Reasons for which a move waits.
const (
	ReasonMoveNoTarget     Reason = "move_no_target"     // no node fits the volume and its pods
	ReasonMoveBlocked      Reason = "move_blocked"       // the data cannot be copied now
	ReasonMoveFailed       Reason = "move_failed"        // the last attempt has failed
	ReasonMoveNeedsConsent Reason = "move_needs_consent" // the pods would be down for long
	ReasonMoveAwaitsPods   Reason = "move_awaits_pods"   // the pods may not stop yet
)

// Reasons of volumes that move, and of their events.
const (
	ReasonVolumeMoving Reason = "volume_moving" // a move is in progress, or waits
	ReasonMoveMismatch Reason = "move_mismatch" // the file on the source differs from what the target has received
)

// VolumeMove is the move of a volume to another node. The zero value is no move.
type VolumeMove struct {
	Step      MoveStep  `json:"step,omitempty" doc:"waiting: see the reason. copying: while the pods run. stopping: the pods stop. switching: the rest is copied. verifying: the target has the volume, and the source compares its file before it removes that. mismatch: that comparison has failed." enum:"waiting,copying,stopping,switching,verifying,mismatch"`
	ID        string    `json:"id,omitempty" doc:"ID of the attempt in progress. Volumes that move together have the same."`
	From      string    `json:"from,omitempty" doc:"Source node."`
	To        string    `json:"to,omitempty" doc:"Target node of the last attempt."`
	Reason    Reason    `json:"reason,omitempty" doc:"What the move waits for: move_no_target, move_blocked, move_failed, move_needs_consent or move_awaits_pods."`
	Message   string    `json:"message,omitempty" doc:"The reason for people."`
	StartedAt time.Time `json:"started_at,omitzero" doc:"Since when the volume has to move."`
	Failures  int       `json:"failures,omitempty" doc:"Number of attempts that have failed."`
	RetryAt   time.Time `json:"retry_at,omitzero" doc:"Earliest start of the next attempt."`
	Reserves  Resources `json:"reserves,omitzero" doc:"What the scheduler keeps free on the target for the pods."`
	Digest    string    `json:"digest,omitempty" doc:"Checksum of the target's file as of the commit."`
}

// IsUnderway reports whether an attempt is in progress, and not yet committed.
func (m VolumeMove) IsUnderway() bool { return m.Step == MoveCopying || m.HoldsPods() }

// HoldsPods reports whether no pod may start on the volume.
func (m VolumeMove) HoldsPods() bool { return m.Step == MoveStopping || m.Step == MoveSwitching }

// IsCommitted reports whether the target has the volume, while the source still has its file.
func (m VolumeMove) IsCommitted() bool { return m.Step == MoveVerifying || m.Step == MoveMismatch }

// ActiveSource returns the source node while that takes part, and else "".
func (m VolumeMove) ActiveSource() string {
	if m.ID == "" {
		return ""
	}

	return m.From
}

// CopyPhase is what the source of a move does.
type CopyPhase string

const (
	CopyPulling   CopyPhase = "pulling"   // the target pulls the images of the pods
	CopyRunning   CopyPhase = "copying"   // rounds copy what has changed
	CopyScrubbing CopyPhase = "scrubbing" // all chunks are compared
	CopyReady     CopyPhase = "ready"     // further rounds would not shorten the last one
	CopySealed    CopyPhase = "sealed"    // the target has everything, and the source's file cannot change
	CopyFailed    CopyPhase = "failed"    // the attempt has failed
	CopyDiffers   CopyPhase = "differs"   // the final comparison has failed
	CopyRemoved   CopyPhase = "removed"   // the source has no file any more
)

// VolumeCopy is what the source of a move reports.
type VolumeCopy struct {
	MoveID   string    `json:"move_id,omitempty" doc:"Attempt that this report is about."`
	Phase    CopyPhase `json:"phase,omitempty" doc:"What the source does." enum:"pulling,copying,scrubbing,ready,sealed,failed,differs,removed"`
	Round    int       `json:"round,omitempty" doc:"Number of the round. The first one copies everything."`
	Percent  int       `json:"percent,omitempty" doc:"Progress of the round or the scrub."`
	Downtime Duration  `json:"downtime,omitempty" doc:"Expected duration of the last round, during which the pods are stopped."`
	Digest   string    `json:"digest,omitempty" doc:"Checksum of the target's file after the last round."`
	Message  string    `json:"message,omitempty" doc:"What has failed, or why the last round takes long."`
}

// MoveConsent accepts the downtime of one move.
type MoveConsent struct {
	StartedAt time.Time `json:"started_at,omitzero" doc:"The move.started_at of the move that may stop its pods at once."`
}

// CurrentCopy returns the report about the attempt in progress, or the zero value.
func (s VolumeStatus) CurrentCopy() VolumeCopy {
	if s.Move.ID == "" || s.Copy.MoveID != s.Move.ID {
		return VolumeCopy{}
	}

	return s.Copy
}

// HasConsent reports whether a user lets the current move stop its pods at once.
func (s VolumeStatus) HasConsent() bool {
	return !s.Consent.StartedAt.IsZero() && s.Consent.StartedAt.Equal(s.Move.StartedAt)
}

// IsMovable reports whether a volume is on the disk of a node, and is not being deleted.
func IsMovable(v *Volume) bool { return v.Status.Node != "" && !v.Meta.IsDeleting() }

// IsMisplaced reports whether a volume declares another node than the one that has its data.
func IsMisplaced(v *Volume) bool {
	return IsMovable(v) && v.Effective.Node != "" && v.Effective.Node != v.Status.Node
}

// MustLeave reports whether a volume has to move off its node n. A drain moves only volumes that have data and declare
// no node.
func MustLeave(v *Volume, n *Node) bool {
	isDrained := Deref(n.Effective.Drain).Volumes == DrainMovesVolumes
	isFree := IsMovable(v) && v.Effective.Node == "" && v.Status.Data.HasExisted()

	return IsMisplaced(v) || (isDrained && isFree)
}

// StaysForMove reports whether a pod with the volumes runs on a drained node until they move. The deadline of a
// forced drain ends that, but only for a move that makes no progress. Volumes may be nil.
func StaysForMove(n *Node, volumes []*Volume) (stays bool) {
	if n.Effective.Drain == nil {
		return false
	}

	mayWait := !IsDrainForced(n) || n.Status.Drain == nil || n.Status.Drain.Phase == DrainRunning

	for _, v := range volumes {
		switch {
		// A volume that is not on this node's disk does not tie the pod to the node.
		case v == nil || v.Status.Node != n.Meta.Name:
		case v.Status.Move.IsUnderway(), mayWait && MustLeave(v, n):
			stays = true
		// This volume stays here, so the pod could not follow the others, and waiting for them is of no use.
		default:
			return false
		}
	}

	return stays
}

// DescribeMove returns the state of a volume's move, to follow its name. It is "" if there is none.
func DescribeMove(v *Volume) string {
	m := v.Status.Move

	switch m.Step {
	case "":
		return ""
	case MoveWaiting:
		return fmt.Sprintf("waits to move off node %s: %s", m.From, m.Message)
	case MoveVerifying:
		return fmt.Sprintf("has moved to node %s; node %s removes its file %s", m.To, m.From,
			cmp.Or(m.Message, "after a final comparison"))
	case MoveMismatch:
		return fmt.Sprintf("may have wrong data since its move to node %s: %s; check the data, then "+
			"delete the kept file with clusterd volume delete-orphan %s %s, or go back to it with %s --node %[3]s",
			m.To, m.Message, m.From, VolumeDataID(v), VolumeCommand("adopt", v))
	}

	return fmt.Sprintf("moves from node %s to %s: %s", m.From, m.To, describeAttempt(v.Status))
}

// describeAttempt returns what a move that is underway does.
func describeAttempt(s VolumeStatus) string {
	report := s.CurrentCopy()

	switch {
	case s.Move.Step == MoveStopping:
		return "its pods stop"
	case s.Move.Step == MoveSwitching:
		return "the last changes are copied"
	case s.Move.Reason != "":
		return s.Move.Message
	case report.Phase == CopyPulling:
		return "the target pulls the images of its pods"
	case report.Phase == CopyRunning:
		return fmt.Sprintf("round %d of the copy is at %d%%", report.Round, report.Percent)
	case report.Phase == CopyScrubbing:
		return fmt.Sprintf("the check of the copy is at %d%%", report.Percent)
	case report.Phase == CopyReady:
		return "the copy is ready"
	}

	return "waits for the source to start the copy"
}
