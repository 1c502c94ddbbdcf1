// Package restorecheck runs jobs on restored backups. A restore test restores the last good backup into a temporary
// volume, and runs the user's check on it. A copy for another namespace is anonymized in the same way (decision 135).
//
// The temporary volume is only as large as the data needs, and grows if the backup does not fit. It is allocated like
// any other: in a sparse one, a check could fill the node's disk.
//
// Invariants:
//   - The status names the temporary objects before they exist. Those that it does not name are deleted.
//   - A test passes only if all files were restored, and the check has succeeded.
//   - A copy is released only if the command has succeeded on the very data that its node takes.
package restorecheck

import (
	"cmp"
	"fmt"
	"strconv"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// maxDuration ends a test that waits for something which never happens.
const maxDuration = 24 * time.Hour

// checkPath is where the check finds the restored files.
const checkPath = "/data"

// state is the observed state of the tests of one volume.
type state struct {
	Volume   *api.Volume
	Restored *api.Volume // of the test in progress; nil if it does not exist
	Job      *api.Job    // likewise
	Tolerate []string    // taints that the namespace allows
}

// plan has the next status of a test, and at most one of putVolume and createJob.
type plan struct {
	status       api.RestoreTestStatus
	putVolume    *api.Volume
	createJob    *api.Job
	requeueAfter time.Duration
}

func computePlan(s state, now time.Time) plan {
	if s.Volume.Status.RestoreTest.Running == "" {
		return planStart(s.Volume, now)
	}

	return planStep(s, now)
}

// planStart starts a test if one is due.
func planStart(v *api.Volume, now time.Time) plan {
	p := plan{status: v.Status.RestoreTest}
	lastGood := v.Status.Backup.LastGood

	// A user requests a test by writing a new ID to the intent. The status has the ID that was handled last.
	isRequested := v.Status.Intent.RestoreTest != p.status.Request

	if !isRequested {
		last := cmp.Or(p.status.StartedAt, v.Meta.CreatedAt)

		due := api.NextScheduled(api.Deref(v.Effective.Backup).RestoreTest, last)

		// A scheduled test waits for the first backup. A requested one starts without it and fails, so that the user
		// gets an answer.
		if due.IsZero() || lastGood.ID == "" {
			return p
		}

		if due.After(now) && !clock.IsFuture(last, now) {
			p.requeueAfter = due.Sub(now)
			return p
		}
	}

	if v.Status.Backup.Run.Step == api.StepPruning { // that moves the data which the test would read
		return p
	}

	p.status.Request = v.Status.Intent.RestoreTest
	p.status.Running = api.Label(v.Meta.Name, "-test-"+strconv.FormatInt(now.UnixMilli(), 36))
	p.status.Snapshot = lastGood.ID
	p.status.StartedAt = now

	return p
}

// planStep continues the test in progress. It creates the temporary volume, waits for its restore, and runs the check.
func planStep(s state, now time.Time) plan {
	v := s.Volume
	timeLeft := maxDuration - clock.Since(v.Status.RestoreTest.StartedAt, now)
	p := plan{status: v.Status.RestoreTest, requeueAfter: timeLeft}

	// The node restores the latest backup, which may be newer than the one that was recorded at the start.
	p.status.Snapshot = cmp.Or(api.Deref(s.Restored).Status.Data.Restored.ID, p.status.Snapshot)

	switch {
	case !v.Effective.Backup.IsEnabled() || p.status.Snapshot == "":
		return p.fail("the volume has no backup")
	case v.Status.Phase == api.VolumeLost:
		return p.fail("the volume is lost")
	case timeLeft <= 0:
		return p.fail("it did not end within a day")
	case s.Restored == nil:
		p.putVolume = newVolume(v, estimateSize(v))
		return p
	}

	if pending := api.DescribeRestore(s.Restored); pending != nil {
		switch attempt := s.Restored.Status.Backup.Restore; {
		case attempt.Generation < s.Restored.Meta.Generation:
			// The node has yet to try the current size, so an earlier failure does not count.
		case attempt.TooSmall && isSmaller(s.Restored, v):
			p.putVolume = newVolume(v, 2*s.Restored.Effective.Size.Bytes())
		case pending.Reason == api.ReasonRestoreFailed:
			return p.fail(fmt.Sprintf("backup %s was not restored: %s", p.status.Snapshot, attempt.Message))
		}

		return p
	}

	// The data is restored, so only the check remains.
	job := api.Deref(s.Job)

	switch run := job.Status.LastRun(); {
	case v.Effective.Backup.Check == nil || run.Phase == api.RunSucceeded:
		return p.pass(now)
	case p.status.Snapshot != v.Status.RestoreTest.Snapshot:
		// This step only stores the ID of the newer backup, so that a failed check is reported for the right one.
	case s.Job == nil:
		p.createJob = newJob(newMeta(v), v.Effective.Backup.Check, s.Tolerate)
	case run.Phase == api.RunFailed || run.Phase == api.RunCancelled:
		return p.fail("the check of backup " + p.status.Snapshot + " has failed: " +
			describeFailedRun(run, v.Meta.Namespace))
	}

	return p
}

// describeFailedRun names the pod of the run, because its logs outlast the job.
func describeFailedRun(run api.Run, namespace string) string {
	message := cmp.Or(run.Message, string(run.Reason))
	if len(run.Pods) == 0 {
		return message
	}

	return fmt.Sprintf("%s; see clusterd logs pod/%s -n %s", message, run.Pods[len(run.Pods)-1], namespace)
}

func (p plan) pass(now time.Time) plan {
	p.status.Running = ""
	p.status.PassedAt = now
	p.status.Failed = false
	p.status.Message = ""

	return plan{status: p.status}
}

func (p plan) fail(message string) plan {
	p.status.Running = ""
	p.status.Failed = true
	p.status.Message = message

	return plan{status: p.status}
}

func newMeta(v *api.Volume) api.Meta {
	return api.Meta{
		Name:      v.Status.RestoreTest.Running,
		Namespace: v.Meta.Namespace,
		Owner:     new(api.Volumes.Ref(v.Meta.Namespace, v.Meta.Name)),
	}
}

func isSmaller(a, b *api.Volume) bool { return a.Effective.Size.Bytes() < b.Effective.Size.Bytes() }

// estimateData returns the bytes that the files of the last good backup take.
func estimateData(v *api.Volume) int64 {
	size := v.Effective.Size.Bytes()

	// A file system has inodes in proportion to its size, so many small files need more than their bytes.
	forInodes := size / 100 * int64(v.Status.Data.InodesPercent)

	return min(size, max(0, v.Status.Backup.LastGood.UsedBytes, forInodes))
}

// estimateSize returns the bytes of a volume that holds the last good backup.
func estimateSize(v *api.Volume) int64 {
	const minOverhead, roomForCheck = 32 << 20, 256 << 20 // a database that recovers writes some log segments

	needed := estimateData(v)

	// The margin is for the file system's own data. If it is too small, planStep doubles the size.
	needed += needed/4 + minOverhead

	if v.Effective.Backup.Check != nil {
		needed += roomForCheck
	}

	return needed
}

// newVolume returns the temporary volume. It is on the node of the original, which may be the only one that has the
// repository. It is never larger than the original, into which a real restore must fit.
func newVolume(v *api.Volume, bytes int64) *api.Volume {
	size := v.Effective.Size
	if bytes < size.Bytes() {
		size = api.Memory(fmt.Sprintf("%dMi", bytes>>20))
	}

	return &api.Volume{Meta: newMeta(v), Spec: api.VolumeSpec{
		Size:               size,
		Node:               v.Status.Node,
		DeletionProtection: new(false),
		Backup:             &api.Backup{Enabled: new(false)},
		From:               &api.VolumeFrom{BackupOf: v.Meta.Name, At: api.AtLatest},
	}}
}

// newJob returns the job for the temporary volume with the same name. It may connect to nothing: it has the data of a
// running app.
func newJob(meta api.Meta, check *api.RestoreCheck, tolerate []string) *api.Job {
	job := &api.Job{Meta: meta}
	job.Spec.Image = check.Image
	job.Spec.Command = check.Command
	job.Spec.Memory = check.Memory
	job.Spec.PullSecret = check.PullSecret
	job.Spec.Security = &api.Security{User: check.User}
	job.Spec.Placement = &api.Placement{Tolerate: tolerate}
	job.Spec.Mounts = map[string]api.Mount{checkPath: {Volume: job.Meta.Name}}
	job.Spec.Access = &api.Access{From: []string{}, To: []string{}}
	job.Spec.Retries = new(0)
	job.Spec.Keep = new(1)
	job.Spec.Deadline = check.Deadline

	return job
}
