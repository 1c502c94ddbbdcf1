package explain

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

const backupGrace = time.Hour // how long a scheduled backup may be late

func (d *diagnosis) diagnoseVolume(v *api.Volume) {
	st := &v.Status
	name := "volume " + v.Meta.Name
	add := func(severity string, reason api.Reason, message string) {
		d.addCause(severity, d.object, api.Cause{Reason: reason, Node: st.Node, Message: message}, time.Time{})
	}

	// This comes first, because it says why raising the size of a full volume has not helped.
	if problem := api.VolumeSizeProblem(v); problem != "" {
		add(api.SeverityNotice, api.ReasonVolumeSize, name+" "+problem)
	}

	switch {
	case st.IsHeld():
		// A volume is held while its data is missing or in doubt. Pods wait, so that they do not get wrong data.
		add(api.StateWaiting, st.Reason, name+" is unavailable: "+st.Message)
	case st.Phase == api.VolumeLost:
		add(api.StateWaiting, api.ReasonVolume,
			name+" is unavailable: "+cmp.Or(st.Message, "its node "+st.Node+" is dead or was removed"))
	case st.Reason == api.ReasonDriverPending:
		add(api.StateProgressing, st.Reason, name+": "+st.Message)
	case st.Reason == api.ReasonRestoring:
		add(api.StateProgressing, st.Reason, name+" "+st.Message)
	case st.HasDriverProblem():
		add(api.SeverityNotice, st.Reason, name+": "+st.Message)
	case st.HasWarning():
		add(api.SeverityNotice, st.Reason, name+" "+st.Message)
	}

	if st.Phase != api.VolumeBound && d.activity.State == "" {
		d.activity = api.ObjectState{State: api.StateWaiting, Reason: st.Reason}
	}

	// A move is committed once the target node has the volume.
	if st.Move.Step != "" && !st.Move.IsCommitted() {
		cause := api.Cause{Reason: api.ReasonVolumeMoving, Node: st.Node, Message: name + " " + api.DescribeMove(v)}
		d.addCause(api.StateProgressing, d.object, cause, st.Move.StartedAt)
	}

	node := d.cluster.readNode(st.Node)
	health := api.Deref(node.node).Status.Health

	// Without its node, the rest of the status is stale, and earlier problems have not ended.
	d.isUndecided = health.Gone()

	switch {
	case !health.Gone():
		d.assessData(v)
		d.assessBackups(v)
	case health.IsLive(): // only its agent is silent, so its pods may still use it
		add(api.StateDegraded, api.ReasonAgentDown, name+" is on node "+st.Node+", whose agent does not answer")
	case node.problem.Reason != "":
		d.waitsFor = []string{st.Node}
		d.addWaitForNode(api.ReasonVolumeUnavailable, "is unavailable")
	case !isRebooting(node.node):
		// Nobody misses a node that has left, or was drained. But its data is away, and gets no backups.
		d.addMainProblem(api.Finding{
			Reason:    api.ReasonVolumeUnavailable,
			RootCause: st.Reason,
			Since:     health.Since,
			Message:   "is on a node that is off",
			Fix:       "Start node " + st.Node + " again.",
		})
	}
}

// assessData adds the problems of the data of a volume.
func (d *diagnosis) assessData(v *api.Volume) {
	st := &v.Status
	faults := []api.Reason{api.ReasonVolumeDamaged, api.ReasonRestoreFailed, api.ReasonMoveMismatch}
	problem := api.Finding{Reason: api.ReasonVolumeUnavailable, RootCause: st.Reason, Detail: st.Message}
	problem.Message = "has a problem with its data"

	// A hold keeps pods from mounting a volume whose data is in doubt (decision 58).
	switch needsUser := st.IsHeld() && !st.Reason.IsTemporaryHold(); {
	case st.Phase == api.VolumeLost || needsUser:
		d.addMainProblem(problem)
	case slices.Contains(faults, st.Reason):
		d.addProblem(problem)
	case st.Reason == api.ReasonDriverError: // the pods of a volume that fails to grow stay ready
		d.addProblem(api.Finding{Reason: st.Reason, Message: "gets errors from its driver"})
	}

	space, inodes := st.Data.SpacePercent, st.Data.InodesPercent

	full := api.Finding{Reason: api.ReasonVolumeFull, Message: fmt.Sprintf("is %d%% full", space)}
	if inodes > space {
		full.Message = fmt.Sprintf("uses %d%% of its inodes, which limit the number of files", inodes)
	}

	if max(space, inodes) >= api.VolumeFullPercent {
		isOfSpace := func(f api.Finding) bool { return f.Reason == full.Reason || f.Reason == api.ReasonVolumeSize }
		d.addProblemOf(full, isOfSpace)
	}
}

// assessBackups adds why a volume has no backup that is current and good. A passive cluster makes none.
func (d *diagnosis) assessBackups(v *api.Volume) {
	st := &v.Status
	now := d.cluster.Now

	if alarm := api.DescribeBackupAlarm(v); alarm != "" {
		d.addProblemIf("it "+alarm, api.ReasonBackupAlarm, "may have damaged data or backups")
	}

	// Once backups are turned off, no further test could clear the failure.
	if st.RestoreTest.Failed && v.Effective.Backup.IsEnabled() {
		d.addProblem(api.Finding{
			Reason:  api.ReasonRestoreTestFailed,
			Message: "has failed its restore test",
			Detail:  st.RestoreTest.Message,
		})
	}

	dueAt := api.BackupDueAt(v)
	run := st.Backup.Run
	// A late backup that has just begun needs nobody. The limit keeps one that hangs from hiding the problem.
	isCatchingUp := run.IsRunning() && clock.Since(run.StartedAt, now) < backupGrace

	switch {
	case dueAt.IsZero() || d.cluster.IsPassive:
	case run.Reason == api.ReasonBackupFailed:
		d.addProblem(api.Finding{
			Reason:  api.ReasonBackupFailed,
			Since:   run.EndedAt,
			Message: "has failed its last backup",
			Detail:  run.Message,
		})
	case now.Sub(dueAt) > backupGrace && !isCatchingUp:
		d.addProblem(
			api.Finding{Reason: api.ReasonBackupOverdue, Since: dueAt, Message: "has missed a scheduled backup"},
		)
	}
}
