package api

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"
)

// A copy is a volume that starts from the backups which a volume of another namespace shares (decision 135).

// ReasonCopyFailed is the reason of a copy that has no data, and gets none until somebody acts.
const ReasonCopyFailed Reason = "copy_failed"

// VolumeShare lets other namespaces start from the backups of a volume.
type VolumeShare struct {
	With      []string      `json:"with" doc:"Namespaces that may name this volume in from.backup_of. To allow the previews of a template namespace, write TEMPLATE-*, such as shop-pr-*. A plain name never matches a preview. If you remove a namespace, it keeps the copies that it already has."`
	Anonymize *RestoreCheck `json:"anonymize,omitempty" doc:"Command that anonymizes each copy before the other namespace gets it. The command changes the files in /data, and the copy gets the result. It runs in this volume's namespace, without a network, on a temporary volume that counts towards the quota. If the command fails, the files are deleted, and this volume's event quotes those of its last lines that begin with copy_failed:. Set either anonymize or all_data."`
	AllData   *bool         `json:"all_data,omitempty" doc:"true gives the other namespaces all data, without anonymizing it. Set either anonymize or all_data."`
}

// IsDecided reports whether the owner has said what copies contain. Earlier builds have stored shares without that.
func (s *VolumeShare) IsDecided() bool { return s.Anonymize != nil || Deref(s.AllData) }

func (s *VolumeShare) validate() error {
	if s == nil {
		return nil
	}

	var errs Errors
	errs.Add("anonymize", s.Anonymize.validate())

	if s.Anonymize != nil && Deref(s.AllData) {
		errs.Addf("all_data", "cannot be combined with anonymize: remove one of them")
	}

	if len(s.With) == 0 {
		errs.Add("with", ErrRequired)
	}

	for i, entry := range s.With {
		errs.Add(fmt.Sprintf("with[%d]", i), checkNamespaceOrPattern(entry))
	}

	return errs.Err()
}

// withDefaults returns a copy with the defaults. s may be nil.
func (s *VolumeShare) withDefaults() *VolumeShare {
	if s == nil {
		return nil
	}

	return &VolumeShare{With: s.With, Anonymize: s.Anonymize.withDefaults(), AllData: s.AllData}
}

// SharedSource returns the volume of another namespace that backup_of names. f may be nil.
func (f *VolumeFrom) SharedSource() (source Ref, isShared bool) {
	namespace, name, isShared := strings.Cut(Deref(f).BackupOf, "/")
	if !isShared {
		return Ref{}, false
	}

	return Volumes.Ref(namespace, name), true
}

// IsPendingCopy reports whether a volume waits for a backup that another namespace shares.
func IsPendingCopy(v *Volume) bool {
	_, isShared := FindPendingRestore(v).SharedSource()
	return isShared
}

// CopyOrigin says that data is a copy from another namespace.
type CopyOrigin struct {
	Volume string `json:"volume,omitempty" doc:"The volume that was copied, as NAMESPACE/NAME."`
	Share  string `json:"share,omitempty" doc:"Hash of the share under which it was copied. Empty if that is unknown."`
}

// FindCopyOrigin returns the origin of the data that a volume has or waits for, or the zero value if that is no copy.
func FindCopyOrigin(v *Volume) CopyOrigin {
	from := v.Spec.From
	if v.Status.DataID != "" {
		from = v.Status.RestoreFrom
	}

	// The status has no origin while the copy is pending, or if an earlier build has made it.
	if _, isShared := from.SharedSource(); isShared && v.Status.Origin.Volume == "" {
		return CopyOrigin{Volume: from.BackupOf}
	}

	return v.Status.Origin
}

// CheckShare returns an error unless a namespace may start from the backups of the volume at ref. source is that
// volume, or nil. The error does not tell a stranger whether it exists.
func CheckShare(ref Ref, source *Volume, receiver *Namespace) error {
	// Pipelines choose the names of their previews, so a name alone proves nothing. Only the template does.
	entry := receiver.Meta.Name
	if template := receiver.Spec.PreviewOf; template != "" {
		entry = PreviewPattern(template)
	}

	switch name := ref.Namespace + "/" + ref.Name; {
	case source == nil || source.Meta.IsDeleting() || !slices.Contains(Deref(source.Effective.Share).With, entry):
		return fmt.Errorf("there is no volume %s that is shared with namespace %s: "+
			"ask its owner to add %q to share.with", name, receiver.Meta.Name, entry)
	case !source.Effective.Share.IsDecided():
		return fmt.Errorf("volume %s would give all its data: ask its owner to set share.anonymize, "+
			"or share.all_data = true", name)
	case !source.Effective.Backup.IsEnabled():
		return fmt.Errorf("volume %s has no backups: ask its owner to set backup", name)
	}

	return nil
}

// HashCopyTerms returns a hash of everything on which an attempt to fill a copy depends. source must be shared.
//
// That includes the boot of the copy's node. A power cut can undo the writes of a command that has succeeded, and
// leave the original data in their place.
func HashCopyTerms(v, source *Volume, bootID string) string {
	terms := []any{VolumeDataID(v), v.Meta.Generation, source.Meta.UID, source.Effective.Share.Anonymize, bootID}
	encoded, _ := json.Marshal(terms) // these types cannot fail

	return fmt.Sprintf("%.16x", sha256.Sum256(encoded))
}

// CopyStep is how far an attempt to fill a copy is.
type CopyStep string

// The steps. Without a command to anonymize, an attempt goes from waiting to released.
const (
	CopyStepWaiting     CopyStep = "waiting"
	CopyStepRestoring   CopyStep = "restoring"
	CopyStepAnonymizing CopyStep = "anonymizing"
	CopyStepReleased    CopyStep = "released"
	CopyStepFailed      CopyStep = "failed"
)

// CopyAttempt is an attempt to fill a volume from the backups of another namespace. The team of the copy reads it, so
// it has nothing that comes from the data.
type CopyAttempt struct {
	Name       string    `json:"name,omitempty" doc:"Name of the attempt, and of its temporary volume and job in the namespace of the source."`
	Terms      string    `json:"terms,omitempty" doc:"Hash of what the attempt depends on. A change starts a new one."`
	Generation int64     `json:"generation,omitempty" doc:"Generation of the volume at its start."`
	BootID     string    `json:"boot_id,omitempty" doc:"Boot of the volume's node at its start."`
	StartedAt  time.Time `json:"started_at,omitzero" doc:"When it began."`
	Step       CopyStep  `json:"step,omitempty" doc:"What it does now. released: the node may fill the volume." enum:"waiting,restoring,anonymizing,released,failed"`
	Message    string    `json:"message,omitempty" doc:"The step, or why it has failed, for people."`

	DataID string     `json:"data_id,omitempty" doc:"ID of the data that is anonymized."`
	Backup BackupInfo `json:"backup,omitzero" doc:"The backup that is anonymized."`
}

// FindCopyAttempt returns the attempt for the current spec of a pending copy, or else the zero value.
func FindCopyAttempt(v *Volume) CopyAttempt {
	if !IsPendingCopy(v) || v.Status.Attempt.Generation != v.Meta.Generation {
		return CopyAttempt{}
	}

	return v.Status.Attempt
}

// describeCopy returns what a pending copy waits for, or nil once that is only its node.
func describeCopy(v *Volume) *Cause {
	switch attempt := FindCopyAttempt(v); {
	case attempt.Step == CopyStepFailed:
		return &Cause{Reason: ReasonRestoreFailed, Message: "has no data, because " + attempt.Message}
	case attempt.Step == CopyStepReleased && v.Status.Backup.Restore.Request == attempt.Name:
		return nil
	default:
		source := FindPendingRestore(v).BackupOf

		return &Cause{Reason: ReasonRestoring, Message: "is being copied from " + source + ": " +
			cmp.Or(attempt.Message, string(StepQueued))}
	}
}
