package api

import (
	"cmp"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api/cron"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// Reasons of volumes with backups, and of their events.
const (
	ReasonRestoring         Reason = "restoring"           // its node restores a backup into it
	ReasonPasswordChanged   Reason = "password_changed"    // its repository has got a new password
	ReasonRestored          Reason = "restored"            // its node has restored a backup into it
	ReasonRestoreFailed     Reason = "restore_failed"      // it has no data, because the restore has failed
	ReasonBackupFailed      Reason = "backup_failed"       // its last backup has failed
	ReasonBackupsNotPruned  Reason = "backups_not_pruned"  // its last backup is good, but old ones were not removed
	ReasonBackupAlarm       Reason = "backup_alarm"        // its data or its backups may be damaged
	ReasonRestoreTestFailed Reason = "restore_test_failed" // its last restore test has failed
)

// VolumeIntent has the requests of users. A request is a random ID, which the status repeats when the work has begun.
type VolumeIntent struct {
	Backup      string `json:"backup,omitempty" doc:"A new value requests a backup."`
	RestoreTest string `json:"restore_test,omitempty" doc:"A new value requests a restore test."`
	Keep        string `json:"keep,omitempty" doc:"The backup.changed_after.id for which a user has confirmed the current data."`
}

// BackupStatus is what the node of a volume reports about its backups and its restore.
type BackupStatus struct {
	ID         string       `json:"id,omitempty" doc:"ID of the data that this report is about. Defaults to the UID of the volume."`
	Run        BackupRun    `json:"run,omitzero" doc:"The backup in progress, or the last one."`
	Restore    BackupRun    `json:"restore,omitzero" doc:"The restore in progress, or the last attempt."`
	Repository string       `json:"repository,omitempty" doc:"Repository of the last good backup."`
	LastGood   BackupInfo   `json:"last_good,omitzero" doc:"The last good backup."`
	Kept       []BackupInfo `json:"kept,omitempty" doc:"The newest 64 backups in the repository as of the last good one, newest first."`

	Check      BackupCheck `json:"check,omitzero" doc:"The last search for backups that are newer than the data."`
	PrunedAt   time.Time   `json:"pruned_at,omitzero" doc:"When the space of removed backups was last freed."`
	AppendOnly bool        `json:"append_only,omitempty" doc:"The store denies deletions, so keep has no effect."`

	ScrubbedAt   time.Time `json:"scrubbed_at,omitzero" doc:"Time of the last backup for which the whole volume was compared with its copy."`
	SuspectUntil time.Time `json:"suspect_until,omitzero" doc:"The backups between scrubbed_at and this time have yet to be marked as suspect."`

	ReadBack     ReadBack   `json:"read_back,omitzero" doc:"The last time that the repository was read, to find and repair damage."`
	ChangedAfter BackupInfo `json:"changed_after,omitzero" doc:"The last backup before the data was found to have changed without a write."`
	Shared       bool       `json:"shared,omitempty" doc:"The repository is a directory on a network file system, which other nodes can mount."`
}

// ReadBack is one reading of a repository.
type ReadBack struct {
	At    time.Time `json:"at,omitzero" doc:"When it ended. Missing if the next one is due at once."`
	Part  int       `json:"part,omitempty" doc:"The part of the repository, from 1 to parts."`
	Parts int       `json:"parts,omitempty" doc:"Number of parts that take turns. With 1, all of the repository is read."`
	Error string    `json:"error,omitempty" doc:"Why the repository was not read, or not repaired."`
}

// HasUnconfirmedChange reports whether the data has changed without a write, and no user has kept it since. keep is
// VolumeIntent.Keep.
func (s BackupStatus) HasUnconfirmedChange(keep string) bool {
	return s.ChangedAfter.ID != "" && s.ChangedAfter.ID != keep
}

// MaxListedBackups is how many backups the status of a volume lists.
const MaxListedBackups = 64

// BackupInfo is one backup: a snapshot of restic.
type BackupInfo struct {
	ID        string    `json:"id,omitempty" doc:"Short ID of restic's snapshot."`
	Time      time.Time `json:"time,omitzero" doc:"When the volume had this content."`
	UsedBytes int64     `json:"used_bytes,omitempty" doc:"Space that was used in the volume."`
	Suspect   bool      `json:"suspect,omitempty" doc:"A later check has found a fault that this backup may have. It is restored only by its ID."`
	Unrelated bool      `json:"unrelated,omitempty" doc:"It is of another volume with the same name."`
}

// BackupStep is what a backup or a restore does now.
type BackupStep string

// The steps. A restore has the first two and the last.
const (
	StepQueued     BackupStep = "queued"
	StepConnecting BackupStep = "connecting"
	StepCopying    BackupStep = "copying"
	StepUploading  BackupStep = "uploading"
	StepPruning    BackupStep = "pruning"
	StepRestoring  BackupStep = "restoring"
)

// BackupRun is one attempt of a backup or a restore.
type BackupRun struct {
	Request    string     `json:"request,omitempty" doc:"Value of intent.backup at its start. For the restore of a copy, the name of the attempt."`
	Generation int64      `json:"generation,omitempty" doc:"Generation of the volume at its start."`
	StartedAt  time.Time  `json:"started_at,omitzero" doc:"When it began."`
	EndedAt    time.Time  `json:"ended_at,omitzero" doc:"When it ended."`
	Step       BackupStep `json:"step,omitempty" doc:"What it does now. Empty when it has ended." enum:"queued,connecting,copying,uploading,pruning,restoring"`
	DoneBytes  int64      `json:"done_bytes,omitempty" doc:"Progress of the step."`
	TotalBytes int64      `json:"total_bytes,omitempty" doc:"Size of the step, if that is known."`

	Snapshot     string `json:"snapshot,omitempty" doc:"ID of the backup that it has made or restores."`
	AddedBytes   int64  `json:"added_bytes,omitempty" doc:"What was new to the repository, before compression."`
	FrozenMillis int64  `json:"frozen_millis,omitempty" doc:"How long writes to the volume had to wait."`
	TooSmall     bool   `json:"too_small,omitempty" doc:"The restore has failed because the backup does not fit into the volume."`
	Unreachable  bool   `json:"unreachable,omitempty" doc:"The backup has failed before it copied anything, because the repository did not answer."`

	Reason  Reason `json:"reason,omitempty" doc:"Type of its problem: backup_failed, backups_not_pruned or restore_failed. It stays while the next attempt runs."`
	Message string `json:"message,omitempty" doc:"The problem for people."`
}

// IsRunning reports whether the run has begun and not ended.
func (r BackupRun) IsRunning() bool { return r.Step != "" }

// Progress returns a text such as "uploading, 120Mi of 800Mi".
func (r BackupRun) Progress() string {
	switch {
	case r.Step == StepConnecting && r.TotalBytes > 0:
		// This is no step of its own, because an older server would take an unknown step for the end of the run.
		return "verifying earlier backups, about " + human.Size(r.TotalBytes)
	case r.TotalBytes >= 1<<20:
		return fmt.Sprintf("%s, %s of %s", r.Step, human.Size(min(r.DoneBytes, r.TotalBytes)), human.Size(r.TotalBytes))
	case r.DoneBytes >= 1<<20:
		return fmt.Sprintf("%s, %s", r.Step, human.Size(r.DoneBytes))
	}

	return string(cmp.Or(r.Step, StepQueued))
}

// RestoreTestStatus is the state of a volume's restore tests.
type RestoreTestStatus struct {
	Request   string    `json:"request,omitempty" doc:"Value of intent.restore_test at the start of the last test."`
	Running   string    `json:"running,omitempty" doc:"Name of the temporary volume and job of the test in progress."`
	Snapshot  string    `json:"snapshot,omitempty" doc:"ID of the backup that the last test restores."`
	StartedAt time.Time `json:"started_at,omitzero" doc:"When the last test began."`
	PassedAt  time.Time `json:"passed_at,omitzero" doc:"When a test last passed."`
	Failed    bool      `json:"failed,omitempty" doc:"The last test that has ended has failed."`
	Message   string    `json:"message,omitempty" doc:"Why it has failed."`
}

// BackupAccess is what a node needs to open a repository. Only the node of the volume gets it.
type BackupAccess struct {
	Repository string            `json:"repository" doc:"The repository in restic's syntax."`
	Volume     string            `json:"volume" doc:"UID of the volume whose backups latest refers to."`
	Secret     map[string]string `json:"secret" doc:"The keys of the secret that restic may get."`
	To         []string          `json:"to,omitzero" doc:"Where pods of the namespace may connect to by default, as in access.to."`
	Bound      []string          `json:"bound,omitzero" doc:"The upper bound of that, as in allow.access.to."`

	EarlierPasswords []string `json:"earlier_passwords,omitempty" doc:"Passwords that the repository may still have, the newest first."`
}

// RestoreRequest asks to replace the data of a volume by one of its backups.
type RestoreRequest struct {
	At   string `json:"at,omitempty" doc:"Which backup, as in from.at."`
	Node string `json:"node,omitempty" doc:"Node that gets the data. Defaults to the node of the volume, or if that is gone, to the node of the next pod."`
}

// FindPendingRestore returns the backup that a volume waits for, or nil. Such a volume never starts empty.
func FindPendingRestore(v *Volume) *VolumeFrom {
	switch st := v.Status; {
	case st.Data.HasExisted():
		return nil
	case st.DataID != "": // a user has chosen other data than the declared one
		return st.RestoreFrom
	}

	return v.Effective.From
}

// DescribeRestore returns how far the restore of a volume is, or nil if it waits for none. The message follows the
// name of the volume.
func DescribeRestore(v *Volume) *Cause {
	run := v.Status.Backup.Restore

	if IsPendingCopy(v) {
		if cause := describeCopy(v); cause != nil {
			return cause
		}
	}

	switch {
	case FindPendingRestore(v) == nil:
		return nil
	case run.Reason != "":
		message := "has no data, because its restore has failed: " + run.Message
		return &Cause{Reason: ReasonRestoreFailed, Message: message}
	case v.Status.Node == "" && v.Effective.Node == "":
		return &Cause{Reason: ReasonRestoring, Message: "is restored on the node of the first pod that mounts it"}
	}

	return &Cause{Reason: ReasonRestoring, Message: "is being restored from a backup: " + run.Progress()}
}

// FindBackupProblem returns what is wrong with the backups of a volume, or nil. The message follows the name of the
// volume.
func FindBackupProblem(v *Volume) *Cause {
	run := v.Status.Backup.Run
	alarm := DescribeBackupAlarm(v)

	switch test := v.Status.RestoreTest; {
	case !v.Effective.Backup.IsEnabled():
		return nil
	case run.Reason == ReasonBackupFailed:
		return &Cause{Reason: run.Reason, Message: "was not backed up: " + run.Message}
	case alarm != "":
		return &Cause{Reason: ReasonBackupAlarm, Message: alarm}
	case test.Failed:
		return &Cause{Reason: ReasonRestoreTestFailed, Message: "has failed its restore test: " + test.Message}
	case run.Reason == ReasonBackupsNotPruned:
		return &Cause{Reason: run.Reason, Message: "was backed up, but old backups were not removed: " + run.Message}
	}

	return nil
}

// DescribeBackupAlarm returns why the data or the backups of a volume may be damaged, to follow its name, or "".
func DescribeBackupAlarm(v *Volume) string {
	switch st := v.Status.Backup; {
	case !v.Effective.Backup.IsEnabled():
		return ""
	case st.HasUnconfirmedChange(v.Status.Intent.Keep):
		return fmt.Sprintf("has changed without a write, as on a failing disk, so the backups after %[1]s of %[2]s "+
			"may have damaged files. No backup is removed until you choose. Check the data and the node's disk. "+
			"To keep the current data, run %[3]s; to go back, run clusterd unprotect volume/%[4]s -n %[5]s, "+
			"and %[6]s --at %[1]s", st.ChangedAfter.ID, st.ChangedAfter.Time.Format(time.RFC3339),
			VolumeCommand("keep", v), v.Meta.Name, v.Meta.Namespace, VolumeCommand("restore", v))
	case st.ReadBack.Error != "":
		return fmt.Sprintf("has backups that could not be verified: %s. To try again, run %s",
			st.ReadBack.Error, VolumeCommand("backup", v))
	}

	return ""
}

// DescribeLastBackup returns the age of the last good backup, such as "5m ago" or "none yet". It is "" for a volume
// without backups.
func DescribeLastBackup(v *Volume) string {
	switch at := v.Status.Backup.LastGood.Time; {
	case !v.Effective.Backup.IsEnabled():
		return ""
	case at.IsZero():
		return "none yet"
	default:
		return Age(at) + " ago"
	}
}

// NextScheduled returns the first time of a valid schedule in UTC after a time. It is zero without a schedule.
func NextScheduled(schedule string, after time.Time) time.Time {
	parsed, err := cron.Parse(schedule, "")
	if err != nil {
		return time.Time{}
	}

	return parsed.Next(after)
}

// BackupDueAt returns the first scheduled time after the last good backup of a volume, or after its creation. It is
// zero for a volume without backups or without data.
func BackupDueAt(v *Volume) time.Time {
	if !v.Effective.Backup.IsEnabled() || !v.Status.Data.HasExisted() {
		return time.Time{}
	}

	return NextScheduled(v.Effective.Backup.Schedule, cmp.Or(v.Status.Backup.LastGood.Time, v.Meta.CreatedAt))
}
