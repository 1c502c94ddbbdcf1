package api

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"
)

// Reasons of volumes that no pod may mount.
const (
	ReasonDataMissing     Reason = "data_missing"     // its node had the data, and does not have it now
	ReasonDataUnclaimed   Reason = "data_unclaimed"   // it has no data, but a node or its repository may have some
	ReasonDataAmbiguous   Reason = "data_ambiguous"   // it was restored, and other data with its name may be newer
	ReasonNodesUnreported Reason = "nodes_unreported" // after a restore, a node may have data with its name

	ReasonBackupsUnchecked Reason = "backups_unchecked" // its repository cannot be read, and may have newer data
)

// Reasons of volumes that need attention.
const (
	ReasonVolumeDamaged Reason = "volume_damaged" // its file system has errors
	ReasonVolumeFull    Reason = "volume_full"    // it has nearly no space or inodes left
	ReasonVolumeTwin    Reason = "volume_twin"    // it has data, and a node has other data with its name
)

// ReasonVolumeInUse is why a pod that writes to a volume gets no node while another one does.
const ReasonVolumeInUse Reason = "volume_in_use"

// IsHeld reports whether pods must wait, because they could get an empty volume or other data in place of its own.
func (s VolumeStatus) IsHeld() bool {
	holds := []Reason{ReasonDataMissing, ReasonDataUnclaimed, ReasonDataAmbiguous, ReasonCopyFailed}
	return slices.Contains(holds, s.Reason) || s.Reason.IsTemporaryHold()
}

// IsTemporaryHold reports whether pods wait for a volume only until a node or a store answers. It is not lost then.
func (r Reason) IsTemporaryHold() bool {
	return r == ReasonNodesUnreported || r == ReasonBackupsUnchecked
}

// HasWarning reports whether the volume is damaged or nearly full, has a twin, or has a problem with backups.
func (s VolumeStatus) HasWarning() bool {
	return slices.Contains([]Reason{
		ReasonVolumeDamaged, ReasonVolumeFull, ReasonVolumeTwin, ReasonMoveMismatch,
		ReasonRestoreFailed, ReasonBackupFailed, ReasonBackupsNotPruned, ReasonBackupAlarm, ReasonRestoreTestFailed,
	}, s.Reason)
}

// VolumeDataID returns the ID under which the node of a volume keeps its data. It is the volume's UID, unless a user
// has adopted other data or accepted an empty volume.
func VolumeDataID(v *Volume) string { return cmp.Or(v.Status.DataID, v.Meta.UID) }

// ReplacedData is the previous data of a volume, which a node keeps so that a user can go back to it (decision 136).
type ReplacedData struct {
	ID        string    `json:"id,omitempty" doc:"ID of the data."`
	Node      string    `json:"node,omitempty" doc:"Node whose disk has the data. It does not follow a move of the volume."`
	Size      Memory    `json:"size,omitempty" doc:"Size of the filesystem."`
	UsedBytes int64     `json:"used_bytes,omitempty" doc:"Estimate of the space that it takes on the disk."`
	At        time.Time `json:"at,omitzero" doc:"When it was replaced."`

	Origin CopyOrigin `json:"origin,omitzero" doc:"Set if the data is a copy from another namespace."`
}

// Is reports whether this is the data with an ID on a node.
func (r ReplacedData) Is(node, id string) bool { return r.ID != "" && r.ID == id && r.Node == node }

// Describe returns a text such as "10Gi on w1, 2h ago", or "" if there is no such data.
func (r ReplacedData) Describe() string {
	if r.ID == "" {
		return ""
	}

	return fmt.Sprintf("%s on %s, %s ago", r.Size, r.Node, Age(r.At))
}

// MaxOrphanedVolumes is how many orphaned volumes the status of a node lists.
const MaxOrphanedVolumes = 256

// NodeVolumes has the data on a node's disk that belongs to no volume of the cluster. The agent sends all
// that it has, and the server keeps what it does not know. So a report is valid whatever state of the
// cluster the agent has seen.
type NodeVolumes struct {
	Orphaned []StoredVolume `json:"orphaned,omitempty" doc:"Data that belongs to no volume of the cluster, at most 256. The agent sends all that it has, and the server leaves out what it knows."`
	More     int            `json:"more,omitempty" doc:"Number of further orphaned volumes."`
	Outdated bool           `json:"outdated,omitempty" doc:"The cluster was restored, and the node has not reported all its volumes since. No pod starts on a volume meanwhile."`

	Free Memory `json:"free,omitempty" doc:"Space on the disk that further volumes can take. It follows in steps of 5 %. Empty if it is unknown."`
}

// StoredVolume is the data of a volume on the disk of a node.
type StoredVolume struct {
	ID        string `json:"id" doc:"ID of the data, which is the name of its directory."`
	Namespace string `json:"namespace,omitempty" doc:"Namespace of the volume for which it was created. Empty if that is unknown."`
	Name      string `json:"name,omitempty" doc:"Name of the volume for which it was created. Empty if that is unknown."`
	Size      Memory `json:"size,omitempty" doc:"Size of the filesystem."`
	Deleting  bool   `json:"deleting,omitempty" doc:"A user has given up the data, and the node has yet to delete it."`
	Sealed    bool   `json:"sealed,omitempty" doc:"The data was the source of a move, and has not been used since."`
	Replaced  bool   `json:"replaced,omitempty" doc:"The data is not orphaned: its volume has it in status.replaced. The server sets this."`
}

// VolumeCommand returns the command line of a subcommand of clusterd volume.
func VolumeCommand(verb string, v *Volume) string {
	return fmt.Sprintf("clusterd volume %s %s -n %s", verb, v.Meta.Name, v.Meta.Namespace)
}

// VolumeNames returns the sorted names of the volumes that the given number of pods mount.
// A mount with a size has one volume per ordinal, so 0 replicas give only the volumes that all pods have in common.
func (t PodTemplate) VolumeNames(replicas int) []string {
	names := map[string]bool{}
	t.EachMount(func(_, _ string, m Mount) {
		switch {
		case m.Volume == "":
		case m.Size == "":
			names[m.Volume] = true
		default:
			for ordinal := range replicas {
				names[VolumeOfOrdinal(m.Volume, ordinal)] = true
			}
		}
	})

	return slices.Sorted(maps.Keys(names))
}

// ListMemberVolumes returns the volumes of all ordinals for the mount that gives one of them the named volume, or nil.
func (t PodTemplate) ListMemberVolumes(volume string, replicas int) (members []string) {
	t.EachMount(func(_, _ string, m Mount) {
		var names []string
		for ordinal := 0; m.Size != "" && ordinal < replicas; ordinal++ {
			names = append(names, VolumeOfOrdinal(m.Volume, ordinal))
		}

		if slices.Contains(names, volume) {
			members = names
		}
	})

	return members
}

// EachWrittenVolume calls visit with the field and the name of each volume to which all pods of the template can write.
// It leaves out mounts with a size, which give each pod a volume of its own.
func (t PodTemplate) EachWrittenVolume(visit func(field, volume string)) {
	seen := map[string]bool{}
	t.EachMount(func(field, _ string, m Mount) {
		if m.Volume != "" && m.Size == "" && !Deref(m.ReadOnly) && !seen[m.Volume] {
			seen[m.Volume] = true
			visit(field, m.Volume)
		}
	})
}

// NewSecondWriterWarning returns the warning for a mount of a volume to which another app writes.
func NewSecondWriterWarning(field, volume string, other Ref) PlanWarning {
	return PlanWarning{
		Reason:  WarnSecondWriter,
		Path:    "spec." + field,
		Summary: fmt.Sprintf("App %s also writes to volume %s", other.Name, volume),
		Message: `Unless the volume has writers = "node", only one pod at a time can write to it. ` +
			"The other would wait. Set that, set read_only = true for one of the mounts, or use two volumes.",
		Requires: other,
	}
}
