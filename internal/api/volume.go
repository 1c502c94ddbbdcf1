package api

import (
	"cmp"
	"fmt"
	"iter"
	"path"
	"slices"
	"strings"
)

// Volumes are storage that is kept when pods are deleted.
var Volumes = &Kind[*Volume]{
	Name:    "Volume",
	Plural:  "volumes",
	Aliases: []string{"volume", "vol"},
	Scope:   Namespaced,
	TwoStep: true,
	Parts:   []string{"data", "backup", "restore_test", "intent", "copy", "consent", "attempt"},
	Doc:     "Persistent storage: a filesystem of a fixed size on the local disk of one node, or a CSI volume.",
	Indexes: map[string]func(*Volume) string{
		"node": func(v *Volume) string { return v.Status.Node },

		// The source is the node that a move in progress copies from. It needs the volume also after Node has changed.
		"source": func(v *Volume) string { return v.Status.Move.ActiveSource() },
	},
	Columns: []Column[*Volume]{
		{Name: "SIZE", Of: func(v *Volume) string { return dash(string(VolumeSize(v))) }},
		{Name: "PHASE", Of: volumePhaseColumn},
		{Name: "NODE", Of: func(v *Volume) string { return dash(VolumeNodes(v)) }},
		{Name: "USED BY", Of: func(v *Volume) string { return dash(strings.Join(v.Status.UsedBy, ",")) }},
		{Name: "BACKUP", Of: func(v *Volume) string { return dash(DescribeLastBackup(v)) }},
		{Name: "AGE", Of: func(v *Volume) string { return Age(v.Meta.CreatedAt) }},
		{Name: "DRIVER", Wide: true, Of: func(v *Volume) string { return dash(Deref(v.Spec.Driver).Name) }},
		{Name: "FULL", Wide: true, Of: func(v *Volume) string { return dash(v.Status.Data.DescribeUsage()) }},
		{Name: "REPLACED", Wide: true, Of: func(v *Volume) string { return dash(v.Status.Replaced.Describe()) }},
		{
			Name: "MESSAGE",
			Wide: true,
			Of:   func(v *Volume) string { return cmp.Or(v.Status.Message, v.Status.Data.Message) },
		},
	},
}

// Volume is storage that is kept when pods are deleted.
type Volume Declared[VolumeSpec, VolumeStatus]

// VolumeSpec declares a volume.
type VolumeSpec struct {
	Size               Memory `json:"size" doc:"Size of the filesystem, such as 10Gi, at least 16Mi. It can be increased while the volume is in use, but not decreased."`
	Node               string `json:"node,omitempty" doc:"Node whose disk holds the data. Defaults to the node of the first pod that mounts the volume. If you change it, the data is copied while the pods keep running, and the pods then restart on the new node. A drain does not move a volume that sets node, or whose backups are on the disk of its node."`
	Writers            string `json:"writers,omitempty" doc:"Who may write to the volume at the same time. pod: only one pod, which protects databases. node: any number of pods, which all run on the volume's node. cluster: pods on any node, which requires a CSI driver for a shared file system." enum:"pod,node,cluster" default:"pod"`
	DeletionProtection *bool  `json:"deletion_protection,omitempty" doc:"Prevents the deletion of the volume." default:"true"`

	Driver *VolumeDriver `json:"driver,omitempty" doc:"CSI driver that provides the volume, instead of the local disk of a node. You cannot add or remove the driver once a pod has used the volume."`

	Backup     *Backup     `json:"backup,omitempty" doc:"Backs up the volume with restic while it is in use. A backup needs a copy of the data on the node's disk, so the volume's size counts twice towards the quota. Deleting the volume keeps its backups. Defaults to the backup settings of the namespace."`
	BeforeCopy []string    `json:"before_copy,omitempty" doc:"Command to run just before a backup or a move captures the data, such as a database checkpoint. It runs in the container that writes to the volume. It is skipped if no such pod is ready. If the command fails, the backup fails."`
	From       *VolumeFrom `json:"from,omitempty" doc:"Fills a new volume from a backup. Pods wait for the restore, so they never start on an empty volume. The restore begins when the first pod needs the volume, or at once if you set node. If you later name another backup, that backup replaces the data, and the pods restart. This needs deletion_protection = false. The replaced data is kept only until the next restore or refresh. Removing from keeps the data."`

	Share *VolumeShare `json:"share,omitempty" doc:"Lets other namespaces fill their volumes from this volume's backups. They never get the backup's password or credentials."`
}

// minVolume is the minimum size of a useful filesystem with a journal.
const minVolume = 16 << 20

// Validate returns all violations.
func (s VolumeSpec) Validate() error {
	var errs Errors

	size, err := ParseMemory(string(s.Size))
	switch {
	case s.Size == "":
		errs.Add("size", ErrRequired)
	case err != nil:
		errs.Add("size", err)
	case size < minVolume:
		errs.Addf("size", "must be at least 16Mi, got %s", s.Size)
	}

	if s.Node != "" {
		errs.Add("node", CheckName(s.Node))
	}

	errs.Add("", s.validateDriver())
	errs.Add("backup", s.Backup.validate())
	errs.Add("from", s.From.Validate())
	errs.Add("share", s.Share.validate())
	errs.Add("writers", checkOneOf(s.Writers, WritersPod, WritersNode, WritersCluster))

	return errs.Err()
}

// WithDefaults returns the spec with its defaults.
func (s VolumeSpec) WithDefaults() VolumeSpec {
	s.Backup = s.Backup.withDefaults()
	s.Share = s.Share.withDefaults()
	s.Writers = cmp.Or(s.Writers, WritersPod)
	s.DeletionProtection = or(s.DeletionProtection, true)

	return s
}

// VolumePhase is the phase of a volume's lifecycle.
type VolumePhase string

const (
	VolumePending VolumePhase = "pending" // no pod has mounted it yet, so it has no data
	VolumeBound   VolumePhase = "bound"   // Node has its data
	VolumeLost    VolumePhase = "lost"    // it had data, which pods cannot use now
)

// VolumeStatus is written by the volume controller, except where a field names its writer. The API server sets Node
// in the transaction that assigns the first pod with the volume to a node.
//
// It can be in doubt which data belongs to a volume, for example after a restore of the cluster. Hold records that
// doubt. When a user then adopts existing data or accepts an empty volume, the API server sets DataID and Hold.
type VolumeStatus struct {
	Phase   VolumePhase `json:"phase,omitempty" doc:"pending: no pod has mounted the volume yet. bound: its node has the data. lost: that node is dead, was deleted or does not have the data, or a user must choose the data." enum:"pending,bound,lost"`
	Node    string      `json:"node,omitempty" doc:"Node whose disk has the data. It changes with a move, and when a user adopts other data or accepts an empty volume."`
	UsedBy  []string    `json:"used_by,omitempty" doc:"Pods that mount the volume now."`
	Reason  Reason      `json:"reason,omitempty" doc:"What the volume waits for, or what is wrong with it: not_mounted, deleting, node_dead, node_left, node_deleted, data_missing, data_unclaimed, data_ambiguous, nodes_unreported, backups_unchecked, volume_damaged, volume_size, volume_full, volume_twin, volume_moving, move_mismatch, node_error, restoring, restore_failed, copy_failed, backup_failed, backups_not_pruned, backup_alarm, restore_test_failed, driver_pending, driver_unavailable, driver_error, still_attached or cluster_passive."`
	Message string      `json:"message,omitempty" doc:"The reason for people."`
	Data    VolumeData  `json:"data,omitzero" doc:"Written only by the node's agent."`

	Move    VolumeMove  `json:"move,omitzero" doc:"Move to another node that is in progress, or waits. Written only by the move controller."`
	Copy    VolumeCopy  `json:"copy,omitzero" doc:"Written only by the source node of the move."`
	Consent MoveConsent `json:"consent,omitzero" doc:"Written when a user accepts the downtime of the move."`

	DataID string     `json:"data_id,omitempty" doc:"ID of the data on the node, if it is not the UID of the volume: a user has adopted other data or accepted an empty volume."`
	Hold   VolumeHold `json:"hold,omitzero" doc:"Whether other data may be the right one, or a user has chosen. Use reason to see whether pods wait, and why."`

	Replaced ReplacedData `json:"replaced,omitzero" doc:"Data that the last restore or refresh has replaced. It counts towards the quota, and is deleted with the volume. Written only by the API server."`
	Origin   CopyOrigin   `json:"origin,omitzero" doc:"Set if the data is a copy from another namespace. Written only by the API server."`

	Driver DriverStatus `json:"driver,omitzero" doc:"State of a volume that has a driver."`

	RestoreFrom *VolumeFrom       `json:"restore_from,omitempty" doc:"Backup by which a user has replaced the data."`
	Backup      BackupStatus      `json:"backup,omitzero" doc:"Written only by the node's agent."`
	RestoreTest RestoreTestStatus `json:"restore_test,omitzero" doc:"Written only by the controller of restore tests."`
	Attempt     CopyAttempt       `json:"attempt,omitzero" doc:"The attempt to fill the volume from the backups of another namespace. Written only by the controller of copies."`
	Intent      VolumeIntent      `json:"intent,omitzero" doc:"Written by users, to request a backup or a restore test, or to confirm the data."`
}

// VolumeData is the state of a volume on its node.
type VolumeData struct {
	ID      string `json:"id,omitempty" doc:"ID of the data that this report is about. Defaults to the UID of the volume."`
	Size    Memory `json:"size,omitempty" doc:"Current size of the filesystem. Empty before it exists."`
	New     bool   `json:"new,omitempty" doc:"The node has just created the empty filesystem. Pods get it after the server has accepted this report."`
	Removed bool   `json:"removed,omitempty" doc:"The data of the deleted volume was removed."`
	Reason  Reason `json:"reason,omitempty" doc:"Type of the problem with the volume on the node: data_missing, volume_damaged or node_error."`
	Message string `json:"message,omitempty" doc:"The problem for people."`

	Restored BackupInfo `json:"restored,omitzero" doc:"The backup from which the data was restored."`
	Attempt  string     `json:"attempt,omitempty" doc:"Only in the first report about a copy: name of the attempt that has filled it."`

	MoveID string `json:"move_id,omitempty" doc:"Move whose copy the node has taken over, until that move has ended."`

	SpacePercent  int `json:"space_percent,omitempty" doc:"Used share of the space: at least 1, or absent if it is not measured. Below 90, it follows in steps of 5."`
	InodesPercent int `json:"inodes_percent,omitempty" doc:"Used share of the inodes, which limit the number of files. It is measured and reported like space_percent."`
}

// VolumeFullPercent is the usage from which a volume has a warning.
const VolumeFullPercent = 90

// HasExisted reports whether a node has ever had the data.
func (d VolumeData) HasExisted() bool { return d.Size != "" || d.Reason == ReasonDataMissing }

// HasProblem reports whether the node has a problem with the volume.
func (d VolumeData) HasProblem() bool { return d.Reason != "" }

// DescribeUsage returns how full a volume is, such as "84%" or "97% of inodes", or "" if that is not measured.
func (d VolumeData) DescribeUsage() string {
	switch {
	case d.InodesPercent > d.SpacePercent:
		return fmt.Sprintf("%d%% of inodes", d.InodesPercent)
	case d.SpacePercent > 0:
		return fmt.Sprintf("%d%%", d.SpacePercent)
	}

	return ""
}

// VolumeSizeProblem returns why a volume is smaller than declared, or "".
func VolumeSizeProblem(v *Volume) string {
	// The agent reports a failed resize as node_error. For a deleted volume, that reason means a failed removal.
	data := v.Status.Data
	if data.Reason != ReasonNodeError || v.Meta.IsDeleting() {
		return ""
	}

	if data.Size == "" || data.Size.Bytes() >= v.Effective.Size.Bytes() {
		return ""
	}

	return fmt.Sprintf("has size %s instead of %s: %s", data.Size, v.Effective.Size, data.Message)
}

// VolumeSize returns the current size of a volume, or the declared one before it exists.
func VolumeSize(v *Volume) Memory {
	return cmp.Or(v.Status.Data.Size, v.Status.Driver.Size, v.Spec.Size)
}

// VolumeNodes returns the node that has the data of a volume, or those to which its driver has attached it.
func VolumeNodes(v *Volume) string {
	return cmp.Or(v.Status.Node, strings.Join(v.Status.Driver.Nodes(), ","))
}

func volumePhaseColumn(v *Volume) string {
	if v.Meta.IsDeleting() {
		return "deleting"
	}

	if v.Status.Reason == ReasonVolumeMoving {
		// The step is empty if the move has just ended and Reason still lags behind. Verifying is its last step.
		return "moving (" + string(cmp.Or(v.Status.Move.Step, MoveVerifying)) + ")"
	}

	phase := string(cmp.Or(v.Status.Phase, VolumePending))
	if v.Status.IsHeld() || v.Status.HasWarning() || v.Status.HasDriverProblem() || v.Status.Reason == ReasonRestoring {
		phase += " (" + string(v.Status.Reason) + ")"
	}

	return phase
}

// VolumeOfOrdinal returns the name of an ordinal's volume, from the name in the mount.
func VolumeOfOrdinal(volume string, ordinal int) string {
	return Label(volume, fmt.Sprintf("-%d", ordinal))
}

// AppOfVolume returns the name of the stateful app that has created a volume for an ordinal. It is "" for other
// volumes, and after a user or a Terraform resource has taken the volume over. Meta.Claim identifies that resource.
func AppOfVolume(m *Meta) string {
	if m.Owner == nil || m.Owner.Kind != Apps.Name || m.Claim != "" {
		return ""
	}

	return m.Owner.Name
}

// VolumeUse is a volume that a pod mounts.
type VolumeUse struct {
	Name     string
	ReadOnly bool // all containers mount it read-only
}

// Uses returns the volumes that the pod mounts, sorted by name.
func (t PodTemplate) Uses() []VolumeUse {
	var out []VolumeUse
	t.EachMount(func(_, _ string, m Mount) {
		if m.Volume == "" {
			return
		}

		i := slices.IndexFunc(out, func(u VolumeUse) bool { return u.Name == m.Volume })
		if i < 0 {
			out = append(out, VolumeUse{Name: m.Volume, ReadOnly: true})
			i = len(out) - 1
		}

		out[i].ReadOnly = out[i].ReadOnly && Deref(m.ReadOnly)
	})

	slices.SortFunc(out, func(a, b VolumeUse) int { return strings.Compare(a.Name, b.Name) })

	return out
}

// AllMounts yields the mounts of each container with the container's field path, in a fixed
// order.
func (t PodTemplate) AllMounts() iter.Seq2[string, map[string]Mount] {
	return func(yield func(string, map[string]Mount) bool) {
		if !yield("", t.Mounts) {
			return
		}

		for i, c := range t.Init {
			if !yield(InitPath(i), c.Mounts) {
				return
			}
		}

		for _, name := range sortedKeys(t.Sidecars) {
			if !yield("sidecars."+keyPath(name), t.Sidecars[name].Mounts) {
				return
			}
		}
	}
}

// EachMount calls visit for each mount of storage in each container, in a fixed order, with its field path,
// such as sidecars.log.mounts["/data"], and its path in the container. ContentUses has those of configs and secrets.
func (t PodTemplate) EachMount(visit func(field, target string, m Mount)) {
	for field, mounts := range t.AllMounts() {
		var targets []string

		for target, m := range mounts {
			if !m.IsContent() {
				targets = append(targets, target)
			}
		}

		slices.Sort(targets)

		for _, target := range targets {
			visit(join(field, FieldPath("mounts", target)), target, mounts[target])
		}
	}
}

// validateSharedMounts requires that containers that share storage declare it alike, because the order
// in which they start must not matter.
func (t PodTemplate) validateSharedMounts() error {
	var errs Errors

	// Each mount is compared with the earlier mounts of its source. These maps describe those, by source.
	merged := map[string]Mount{}      // the first mount, with the first owner and the first mode that any has set
	ownerSetBy := map[string]string{} // the last container that has set owner
	filledBy := map[string]string{}   // the last container that has set from_image

	t.EachMount(func(at, target string, m Mount) {
		source := m.Source(target)
		container := strings.TrimSuffix(at, FieldPath("mounts", target))

		seen, isShared := merged[source]
		if isShared && m.Scratch != "" {
			if seen.Scratch.Bytes() != m.Scratch.Bytes() {
				errs.Addf(at+".scratch",
					"must be %s as in another container of the pod, which shares the scratch space", seen.Scratch)
			}

			if Deref(seen.InMemory) != Deref(m.InMemory) {
				errs.Addf(at+".in_memory",
					"must be %t as in another container of the pod, which shares the scratch space",
					Deref(seen.InMemory))
			}
		}

		isOwnerNamed := strings.Trim(m.Owner, "0123456789:") != ""

		switch {
		case m.Owner == "" || seen.Owner == "": // nothing to compare
		case m.Owner != seen.Owner:
			errs.Addf(at+".owner", "must be %s as in another container of the pod, which shares the storage",
				seen.Owner)
		case isOwnerNamed && ownerSetBy[source] != container:
			errs.Addf(at+".owner",
				"must be a number such as 999:999, because several containers of the pod set it, "+
					"and their images can have different numbers for %s",
				m.Owner)
		}

		if m.Mode != "" && seen.Mode != "" && m.Permissions() != seen.Permissions() {
			errs.Addf(at+".mode", "must be %s as in another container of the pod, which shares the storage", seen.Mode)
		}

		if Deref(m.FromImage) {
			if other, isFilled := filledBy[source]; isFilled && other != container {
				errs.Addf(at+".from_image",
					"another mount of the pod sets it for the same directory: remove one of them")
			}

			filledBy[source] = container
		}

		if m.Owner != "" {
			ownerSetBy[source] = container
		}

		if !isShared {
			seen = m
		}

		seen.Owner = cmp.Or(seen.Owner, m.Owner)
		seen.Mode = cmp.Or(seen.Mode, m.Mode)
		merged[source] = seen
	})

	return errs.Err()
}

// Source identifies the mounted storage. It is the same for all containers that share it.
func (m Mount) Source(target string) string {
	switch {
	case m.Volume != "":
		return "volume:" + path.Join(m.Volume, m.Path)
	case m.Host != "":
		return "host:" + m.Host
	case m.IsContent():
		return "content:" + target
	}

	return "scratch:" + cmp.Or(m.Name, target)
}

// Writes returns the name of a volume to which the pod can write, or "".
func (t PodTemplate) Writes() string {
	for _, u := range t.Uses() {
		if !u.ReadOnly {
			return u.Name
		}
	}

	return ""
}
