package api

import (
	"fmt"
	"time"
)

// BackupCheck is the result of a node's search for backups that are newer than the data on which pods would start.
type BackupCheck struct {
	Request    string     `json:"request,omitempty" doc:"Value of check_request at its start."`
	Generation int64      `json:"generation,omitempty" doc:"Generation of the volume at its start."`
	EndedAt    time.Time  `json:"ended_at,omitzero" doc:"When it ended."`
	Newer      BackupInfo `json:"newer,omitzero" doc:"The newest backup, if it is newer than the data."`
	Error      string     `json:"error,omitempty" doc:"Why the repository could not be read."`
	HasHeld    bool       `json:"has_held,omitempty" doc:"This check or an earlier one has found a newer backup."`
}

// HasPassed reports whether the repository is known to have no newer backup.
func (c BackupCheck) HasPassed() bool {
	return !c.EndedAt.IsZero() && c.Newer.ID == "" && c.Error == ""
}

// IsAbout reports whether the check applies to the current state of a volume. Until a volume has data, a change may
// give it another repository or source.
func (c BackupCheck) IsAbout(v *Volume) bool {
	isSameSource := v.Status.Data.HasExisted() || c.Generation == v.Meta.Generation
	return !c.EndedAt.IsZero() && c.Request == v.Status.CheckRequest && isSameSource
}

// NeedsBackupCheck reports whether the repository of a volume may have newer data than pods would get. That is so
// before its first data, and after a restore of the cluster, until last has passed or a user has chosen.
func NeedsBackupCheck(v *Volume, last BackupCheck) bool {
	st := v.Status
	isInDoubt := !st.Data.HasExisted() || st.CheckRequest != ""
	isCleared := last.IsAbout(v) && last.HasPassed()

	return v.Effective.Backup.IsEnabled() && isInDoubt && !st.AcceptsEmpty && !isCleared
}

// FindBackupHold returns why pods must wait because of what the repository of a volume has or may have, or nil.
func FindBackupHold(v *Volume) *Cause {
	check := v.Status.Backup.Check
	if !NeedsBackupCheck(v, check) || !check.IsAbout(v) {
		return nil
	}

	reason := ReasonDataUnclaimed
	wayOut := "to start with an empty volume, run " + VolumeCommand("accept-empty", v)

	switch {
	case v.Status.Data.HasExisted():
		reason = ReasonDataAmbiguous
		wayOut = "to keep the data on its node, run " + VolumeCommand("keep", v)
	case FindPendingRestore(v) != nil:
		wayOut = "to start with the backup that from names, run " + VolumeCommand("keep", v)
	}

	if check.Error != "" {
		message := "it may have newer data in its backups, which its node keeps trying to list: " + check.Error
		return &Cause{Reason: ReasonBackupsUnchecked, Message: message + "; " + wayOut}
	}

	message := fmt.Sprintf(
		"its repository has the backup %s of %s, which its pods would not get: to restore that, run %s",
		check.Newer.ID,
		check.Newer.Time.Format(time.RFC3339),
		VolumeCommand("restore", v),
	)

	return &Cause{Reason: reason, Message: message + "; " + wayOut}
}
