package restorecheck

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

const (
	// copyInterval is how often a pending copy looks at its source, its node and the queue.
	copyInterval = 2 * time.Second

	// maxAnonymizing is how many copies of one volume are anonymized at a time. Other teams request them, and each
	// takes quota of the owner.
	maxAnonymizing = 2

	// retryPeriod is how long the node may begin the restore of an attempt again, as after an error of the backup store.
	retryPeriod = time.Minute
)

// copyState is the observed state of a volume that waits for a backup of another namespace.
type copyState struct {
	Volume    *api.Volume
	Namespace *api.Namespace // of Volume
	Node      *api.Node      // of Volume; nil if it has none
	Source    *api.Volume    // nil if it does not exist

	// The rest is about the namespace of Source.
	Restored    *api.Volume // of the attempt; nil if it does not exist
	Job         *api.Job    // likewise
	Tolerate    []string    // taints that the namespace allows
	Anonymizing int         // attempts for copies of Source that take quota, or are about to
}

// copyPlan has the next state of an attempt, and at most one of putVolume and createJob.
type copyPlan struct {
	attempt   api.CopyAttempt
	putVolume *api.Volume
	createJob *api.Job
	event     *api.Event // for the source
	backup    string     // request for a new backup of the source, or ""
}

// planCopy starts or continues the attempt to fill a copy.
func planCopy(s copyState, now time.Time) copyPlan {
	v := s.Volume
	ref, _ := api.FindPendingRestore(v).SharedSource()

	if err := api.CheckShare(ref, s.Source, s.Namespace); err != nil {
		refused := api.CopyAttempt{Generation: v.Meta.Generation, Step: api.CopyStepFailed, Message: err.Error()}
		return copyPlan{attempt: refused}
	}

	p := copyPlan{attempt: v.Status.Attempt}

	// What fails while the node is away says nothing about the command. The attempt starts again after its reboot.
	if s.Node == nil || !s.Node.Status.Health.IsLive() {
		if p.attempt.Terms != api.HashCopyTerms(v, s.Source, p.attempt.BootID) {
			p.attempt = newAttempt(s, "", now)
			p.attempt.Message = "it waits until a pod mounts it, which decides its node"
		}

		return p
	}

	if boot := s.Node.Status.BootID; p.attempt.Terms != api.HashCopyTerms(v, s.Source, boot) {
		p.attempt = newAttempt(s, boot, now)
	}

	switch {
	case p.attempt.Step == api.CopyStepFailed:
		return p
	case p.attempt.Step == api.CopyStepWaiting:
		return p.planStart(s, now).limitWait(s, now)
	case s.Source.Effective.Share.Anonymize == nil:
		return p // the node restores the backup like any other
	case clock.Since(p.attempt.StartedAt, now) > maxDuration:
		return p.fail(s, "it was not anonymized within a day", "")
	case p.attempt.Step == api.CopyStepRestoring:
		return p.planRestore(s)
	}

	return p.planAnonymize(s)
}

// newAttempt returns an attempt with a name of its own, so that it cannot take over the job of an earlier one.
func newAttempt(s copyState, bootID string, now time.Time) api.CopyAttempt {
	terms := api.HashCopyTerms(s.Volume, s.Source, bootID)
	id := sha256.Sum256(fmt.Append(nil, terms, now.UnixNano()))

	return api.CopyAttempt{
		Name:       api.Label(s.Source.Meta.Name, fmt.Sprintf("-copy-%.5x", id)),
		Terms:      terms,
		Generation: s.Volume.Meta.Generation,
		BootID:     bootID,
		StartedAt:  now,
		Step:       api.CopyStepWaiting,
	}
}

// planStart lets an attempt wait for a backup, and for its turn.
func (p copyPlan) planStart(s copyState, now time.Time) copyPlan {
	switch backup := s.Source.Status.Backup; {
	case backup.LastGood.ID == "" && len(backup.Kept) == 0:
		return p.enter(api.CopyStepWaiting, "it waits for the first backup")
	case backup.Run.Step == api.StepPruning: // that moves the data which the restore would read
		return p.enter(api.CopyStepWaiting, "it waits until old backups are removed")
	case s.Source.Effective.Share.Anonymize == nil:
		return p.enter(api.CopyStepReleased, "")
	case backup.LastGood.Time.Before(s.Source.Meta.WrittenAt): // see predatesCommand
		return p.planBackup(s)
	case s.Anonymizing >= maxAnonymizing:
		return p.enter(api.CopyStepWaiting, "it waits until other copies are anonymized")
	}

	p.attempt.StartedAt = now

	return p.enter(api.CopyStepRestoring, "")
}

// limitWait fails an attempt that still waits after maxDuration, as for a source that cannot back up.
func (p copyPlan) limitWait(s copyState, now time.Time) copyPlan {
	if p.attempt.Step != api.CopyStepWaiting || clock.Since(p.attempt.StartedAt, now) <= maxDuration {
		return p
	}

	return p.fail(s, "it has not started within a day ("+p.attempt.Message+")", "")
}

// planBackup requests a backup of a source that has changed since its last one, and waits for it.
func (p copyPlan) planBackup(s copyState) copyPlan {
	status := s.Source.Status

	// All copies make the same request until it is served, so other teams cannot cause one backup after the other.
	request := "after-" + status.Backup.LastGood.ID
	if status.Intent.Backup != request && !status.Backup.Run.IsRunning() {
		p.backup = request
	}

	message := "it waits for a new backup, because the original has changed since the last one"
	if status.Backup.Run.Reason == api.ReasonBackupFailed {
		message += "; its backups fail, so ask its owner"
	}

	return p.enter(api.CopyStepWaiting, message)
}

// planRestore restores the backup into the temporary volume.
func (p copyPlan) planRestore(s copyState) copyPlan {
	// The command gets room to rewrite all data, and to export it.
	const growth, overhead = 3, 320 << 20

	size := s.Source.Effective.Size.Bytes()

	if s.Restored == nil {
		p.putVolume = newCopyVolume(s, p.attempt, growth*estimateData(s.Source)+overhead)
		return p
	}

	switch pending, run := api.DescribeRestore(s.Restored), s.Restored.Status.Backup.Restore; {
	case pending == nil && predatesCommand(s, p.attempt):
		return p.fail(s, "the original volume was changed after that backup, so its command may not anonymize all of "+
			"the backup. Set at to a later backup, or to latest", "")
	case pending == nil:
		p.attempt.DataID = api.VolumeDataID(s.Restored)
		p.attempt.Backup = s.Restored.Status.Data.Restored

		return p.enter(api.CopyStepAnonymizing, "anonymizing")
	case run.Generation < s.Restored.Meta.Generation:
		// The node has yet to try the current size, so an earlier failure does not count.
	case run.TooSmall && s.Restored.Effective.Size.Bytes() < growth*size:
		p.putVolume = newCopyVolume(s, p.attempt, 2*s.Restored.Effective.Size.Bytes())
	case pending.Reason == api.ReasonRestoreFailed && isFinalFailure(s):
		at := cmp.Or(api.FindPendingRestore(s.Volume).At, api.AtLatest)

		return p.fail(s, fmt.Sprintf("the backup for at = %q was not restored on node %s", at, s.Node.Meta.Name),
			run.Message)
	case pending.Reason == api.ReasonRestoreFailed && !run.IsRunning():
		p.attempt.Message = "the restore has failed, and its node tries again"
	default:
		p.attempt.Message = run.Progress()
	}

	return p
}

// predatesCommand reports whether an attempt has restored a backup for which the command may not be written. An old
// one can have personal data in a column that today's command no longer knows.
func predatesCommand(s copyState, attempt api.CopyAttempt) bool {
	changedAt := s.Source.Meta.WrittenAt

	// planStart has checked the latest backup. A change since then was not of the command, which starts a new attempt.
	isLatest := cmp.Or(api.FindPendingRestore(s.Volume).At, api.AtLatest) == api.AtLatest
	if isLatest && changedAt.After(attempt.StartedAt) {
		return false
	}

	return s.Restored.Status.Data.Restored.Time.Before(changedAt)
}

// isFinalFailure reports whether a failed restore ends its attempt. Otherwise the node tries again. A failure during a
// backup of the source does not count: that removes old backups, and so moves the data which the restore reads.
func isFinalFailure(s copyState) bool {
	restore := s.Restored.Status.Backup.Restore
	backup := s.Source.Status.Backup.Run

	isLastTry := restore.StartedAt.Sub(s.Restored.Meta.CreatedAt) >= retryPeriod
	mayHavePruned := backup.Step == api.StepPruning ||
		(backup.EndedAt.After(restore.StartedAt) && backup.StartedAt.Before(restore.EndedAt))

	return !restore.IsRunning() && (restore.TooSmall || (isLastTry && !mayHavePruned))
}

// planRefusal handles a temporary volume or job that the API has refused. isQuotaShared means that other temporary
// volumes take quota, which they will give back. An attempt that has some itself does not wait, or two could deadlock.
func (p copyPlan) planRefusal(s copyState, refusal error, isQuotaShared bool) copyPlan {
	namespace := s.Source.Meta.Namespace

	if isQuotaShared && s.Restored == nil && api.Is(refusal, api.Conflict) {
		return p.enter(api.CopyStepRestoring, "it waits until other copies free the quota of namespace "+namespace)
	}

	return p.fail(s,
		"the quota or the rules of namespace "+namespace+" do not allow the job that anonymizes it",
		refusal.Error())
}

// planAnonymize runs the command, and releases the files to the node once it has succeeded.
func (p copyPlan) planAnonymize(s copyState) copyPlan {
	// A volume that somebody has created or restored again has the original data, whatever the job says.
	if s.Restored == nil || api.VolumeDataID(s.Restored) != p.attempt.DataID {
		return p.fail(s, "its temporary volume was deleted or replaced", "")
	}

	if p.attempt.Step == api.CopyStepReleased {
		// A node that kept trying would hold the place of other copies.
		if run := s.Volume.Status.Backup.Restore; run.Request == p.attempt.Name && run.Reason != "" {
			p.attempt.Step = api.CopyStepFailed
			p.attempt.Message = "its node has failed to copy the anonymized files into it: " + run.Message
		}

		return p
	}

	job := api.Deref(s.Job)

	switch run := job.Status.LastRun(); {
	case s.Job == nil:
		p.createJob = newJob(newCopyMeta(s, p.attempt), s.Source.Effective.Share.Anonymize, s.Tolerate)
	case run.Phase == api.RunSucceeded:
		p.event = &api.Event{
			Reason:  api.ReasonCompleted,
			Message: fmt.Sprintf("backup %s was anonymized for %s", p.attempt.Backup.ID, s.Volume.Ref()),
		}

		return p.enter(api.CopyStepReleased, "anonymized")
	case run.Phase == api.RunFailed || run.Phase == api.RunCancelled:
		cause := fmt.Sprintf("the command that anonymizes it has failed (%s)", run.Reason.Words())
		return p.fail(s, cause, quoteMarkedLines(run)+describeFailedRun(run, s.Source.Meta.Namespace))
	}

	return p
}

// quoteMarkedLines returns the lines that a failed command has written for the owner's event. The rest of its log may
// have rows of the data, and reading events takes no right to read logs.
func quoteMarkedLines(run api.Run) (text string) {
	for _, line := range api.Deref(run.Cause).Log {
		if message, isMarked := strings.CutPrefix(line, string(api.ReasonCopyFailed)+":"); isMarked {
			text += strings.TrimSpace(message) + " "
		}
	}

	return text
}

func (p copyPlan) enter(step api.CopyStep, message string) copyPlan {
	p.attempt.Step = step
	p.attempt.Message = message

	return p
}

// fail ends an attempt. Only the owner of the source gets the detail, which may have names and rows of the data.
func (p copyPlan) fail(s copyState, cause, detail string) copyPlan {
	event := &api.Event{
		Warning: true,
		Reason:  api.ReasonCopyFailed,
		Message: fmt.Sprintf("%s got no copy, because %s", s.Volume.Ref(), cause),
	}

	if detail != "" {
		event.Message += ": " + detail
		cause += fmt.Sprintf(". The owner of the original volume can find the cause with "+
			"clusterd describe volume %s -n %s", s.Source.Meta.Name, s.Source.Meta.Namespace)
	}

	return copyPlan{attempt: p.attempt, event: event}.enter(api.CopyStepFailed, cause)
}

// newCopyMeta returns the metadata of the temporary objects. They are in the namespace of the source, so the team of
// the copy can read neither their data nor their logs.
func newCopyMeta(s copyState, attempt api.CopyAttempt) api.Meta {
	return api.Meta{
		Name:      attempt.Name,
		Namespace: s.Source.Meta.Namespace,
		Owner:     new(api.Volumes.Ref(s.Volume.Meta.Namespace, s.Volume.Meta.Name)),
	}
}

// newCopyVolume returns the temporary volume. It is on the node of the copy, which takes the files from it.
func newCopyVolume(s copyState, attempt api.CopyAttempt, bytes int64) *api.Volume {
	return &api.Volume{Meta: newCopyMeta(s, attempt), Spec: api.VolumeSpec{
		Size:               api.Memory(fmt.Sprintf("%dMi", bytes>>20)),
		Node:               s.Node.Meta.Name,
		DeletionProtection: new(false),
		Backup:             &api.Backup{Enabled: new(false)},
		From:               &api.VolumeFrom{BackupOf: s.Source.Meta.Name, At: api.FindPendingRestore(s.Volume).At},
	}}
}
