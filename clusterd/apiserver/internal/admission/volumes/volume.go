// Package volumes has the admission rules of volumes: their data, backups, moves, CSI drivers and writers. It also
// binds them to pods, and runs the commands with which users choose their data.
package volumes

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Rules are the rules of volumes.
var Rules = admission.Rules{
	Admit:       admitVolume,
	Replace:     checkVolumeIsEmpty,
	IsRecreated: true, // a stateful app may still create volumes while its namespace is being deleted
	PartVerbs:   map[string]api.Verb{"consent": api.VerbWrite},
	AdmitParts: map[string]admission.StatusFunc{
		"data":    admitVolumeData,
		"copy":    admission.AdmitBounded(admitVolumeCopy),
		"backup":  admission.AdmitBounded(admitBackupStatus),
		"attempt": admission.AdmitBounded(admitAttempt),
	},
	CheckStatus:   checkVolumeStatus,
	FindObstacle:  describeDataOnDeadNode,
	CheckDeletion: checkVolumeDeletion,
	Release:       releaseVolume,
	Charge:        explainCharge,
	Plan:          planVolume,
}

func admitVolume(t *admission.Txn, old, o *state.Object, in *admission.Write) error {
	if t.By.Role == state.RoleUser {
		o.Meta.Owner = nil // the user takes the volume over, so its app no longer sets deletion_protection
	}

	v := in.Typed.(*api.Volume)
	if err := admitBackup(t, old, v); err != nil {
		return err
	}

	if old == nil {
		placeCopy(t, o, v)
	}

	if err := admitDriver(t, old, v); err != nil {
		return err
	}

	if err := checkDriverBackup(t, old, o, v); err != nil {
		return err
	}

	if err := t.PostponeBlocked(checkFewerWriters(t, old, v)); err != nil {
		return err
	}

	if err := checkVolumeUpdate(old, v); err != nil {
		return err
	}

	return admitFrom(t, old, o, v, in.Takeover)
}

func checkVolumeStatus(t *admission.Txn, old, o *state.Object, part string) error {
	if part == "data" {
		return completeCopy(t, old, o)
	}

	return checkMoveStatus(t, old, o, part)
}

// checkVolumeIsEmpty refuses to replace a volume that has data.
func checkVolumeIsEmpty(t *admission.Txn, o *state.Object) error {
	// View needs a stored or staged object, but o is a draft. The version before it has the same status.
	// A node may have created the data before it has reported that, and a CSI volume has no node.
	if v := state.View[*api.Volume](t.Peek(o.Key)); v.HasData() || api.Deref(v).Status.Node != "" {
		return state.Conflict(api.Conflict, o.Ref(),
			"has data, but a replacement must start empty: delete the volume first")
	}

	return nil
}

func planVolume(_ context.Context, run *admission.DryRun, p *admission.Plan) error {
	v := state.View[*api.Volume](run.Next)
	warnMove(p, run.Base, run.Old, v)
	previous := state.View[*api.Volume](run.Old)
	warnRefresh(p, run, previous, v)

	warnFewerBackups(p, api.Deref(previous).Effective.Backup, v.Effective.Backup)

	warnPartialBackup(p, run.Txn, previous, v)
	warnLongFreeze(p, run.Base, v.Effective.Backup, cmp.Or(v.Effective.Node, v.Status.Node))

	return nil
}

// volumeGuard returns the guard key of a volume, which exists only to make concurrent transactions conflict. Binding a
// pod with the volume to a node writes it, and the deletion of the volume reads it. So two pods cannot become writers
// at the same time, and a volume cannot be deleted while a pod is bound to it.
func volumeGuard(namespace, name string) string {
	return state.GuardPrefix + "volume/" + namespace + "/" + name
}

// checkVolumeUpdate refuses to shrink a volume.
func checkVolumeUpdate(old *state.Object, v *api.Volume) error {
	if old == nil {
		return nil
	}

	previous := state.Clone[*api.Volume](old)

	if smallest := findSmallestSize(previous); v.Spec.Size.Bytes() < smallest.Bytes() {
		var errs api.Errors
		errs.Addf("spec.size", "cannot shrink from %s to %s: create a smaller volume and copy the data",
			smallest, v.Spec.Size)

		return state.Invalid(v.Ref(), errs)
	}

	return nil
}

// Bind checks that a pod can use its volumes on the node to which it is being bound. A
// local volume that has no node yet is bound to the same node. Only one pod may write to a volume that
// is not shared. The pod gets the IDs of the volumes' data.
//
// The pod is passed twice: o is the object to store, and pod its decoded form. Both are changed.
func Bind(t *admission.Txn, o *state.Object, pod *api.Pod) error {
	var shared []string
	var volumes []*api.Volume

	ids := map[string]string{}
	isOtherWriter := func(p *state.Object, use api.VolumeUse) bool { return p.Key != o.Key && !use.ReadOnly }

	for _, use := range pod.Spec.Uses() {
		object := t.Read(state.Volumes.Key(pod.Meta.Namespace, use.Name))
		if object == nil {
			return state.Conflict(api.Conflict, o.Ref(), "volume %s does not exist", use.Name)
		}

		v := state.Clone[*api.Volume](object)
		if v.Meta.IsDeleting() {
			return state.Conflict(api.Conflict, o.Ref(), "volume %s is being deleted", use.Name)
		}

		if v.Status.Move.HoldsPods() {
			return state.Conflict(api.Conflict, o.Ref(), "volume %s %s", use.Name, api.DescribeMove(v))
		}

		if node := cmp.Or(v.Status.Node, v.Effective.Node); node != "" && node != pod.Spec.Node {
			return state.Conflict(api.Conflict, o.Ref(), "volume %s is on node %s", use.Name, node)
		}

		if err := checkDriverBinding(t, o, pod, v); err != nil {
			return err
		}

		if v.Effective.IsShared() {
			shared = append(shared, use.Name)
		} else if writer := findVolumeUser(t, v, isOtherWriter); writer != "" && !use.ReadOnly {
			return state.Conflict(api.Conflict, o.Ref(),
				"volume %s is used by pod %s, and one pod at a time may write to it", use.Name, writer)
		}

		// A volume is held while a pod could get an empty volume or other data in place of its own.
		if err := checkVolumeNotHeld(t, o.Ref(), v); err != nil {
			return err
		}

		t.WriteGuard(volumeGuard(pod.Meta.Namespace, use.Name))
		ids[use.Name] = api.VolumeDataID(v)
		volumes = append(volumes, v)

		// Only a local volume is bound to the node of its first pod. A driver can attach its volume to other nodes
		// later.
		if v.Status.Node != "" || v.Effective.Driver != nil {
			continue
		}

		v.Status.Node = pod.Spec.Node
		v.Status.Phase = api.VolumeBound

		bound := object.Copy()
		bound.Status = state.Marshal(v.Status)

		if err := t.Put(bound); err != nil {
			return err
		}
	}

	if err := bindDrivers(o, pod, volumes); err != nil {
		return err
	}

	if err := setSharedVolumes(o, pod, shared); err != nil {
		return err
	}

	return setVolumeIDs(o, pod, ids)
}

// setVolumeIDs stores in the spec of a pod which data it gets, whatever its author has declared. A volume keeps its
// name but gets another data ID when a user replaces its data, such as by a restore.
func setVolumeIDs(o *state.Object, pod *api.Pod, ids map[string]string) (err error) {
	if maps.Equal(ids, pod.Spec.VolumeIDs) {
		return nil
	}

	pod.Spec.VolumeIDs = ids
	o.Spec, err = admission.SetField(o.Spec, ids, "volume_ids")

	return err
}

// KeepIDs keeps the data of a pod that has a node when its spec is replaced.
func KeepIDs(old, o *state.Object, pod *api.Pod) error {
	previous := state.View[*api.Pod](old)
	if previous.Spec.Node == "" {
		return nil
	}

	if err := setDrivers(o, pod, previous.Spec.VolumeDrivers, previous.Spec.OnIsolation); err != nil {
		return err
	}

	if err := setSharedVolumes(o, pod, previous.Spec.SharedVolumes); err != nil {
		return err
	}

	return setVolumeIDs(o, pod, previous.Spec.VolumeIDs)
}

// userFilter selects pods by how they use a volume.
type userFilter func(pod *state.Object, use api.VolumeUse) bool

func anyUser(*state.Object, api.VolumeUse) bool { return true }

// mountsVolume reports whether a pod mounts the volume in a way that the filter selects.
func mountsVolume(pod *state.Object, v *api.Volume, isSelected userFilter) bool {
	return pod.Meta.Namespace == v.Meta.Namespace && slices.ContainsFunc(pod.Uses, func(use api.VolumeUse) bool {
		return use.Name == v.Meta.Name && isSelected(pod, use)
	})
}

// canMountOn reports whether pods on a node, which may be "", can have the current data of a volume.
func canMountOn(v *api.Volume, node string) bool {
	return node != "" && (v.Effective.Driver != nil || node == v.Status.Node)
}

// eachPossibleUser calls yield for the stored pods that have a node, and may mount a volume there.
func eachPossibleUser(t *admission.Txn, v *api.Volume, yield func(*state.Object) bool) {
	switch {
	case v.Effective.Driver != nil:
		t.Snapshot().Each(state.Pods.Prefix(v.Meta.Namespace), "", func(pod *state.Object) bool {
			return state.BoundNode(pod) == "" || yield(pod)
		})
	case v.Status.Node != "":
		t.Snapshot().EachWhere(state.Pods, "node", v.Status.Node, yield)
	}
}

// findVolumeUser returns the name of a selected pod that has a node and mounts the volume, or "".
func findVolumeUser(t *admission.Txn, v *api.Volume, isSelected userFilter) (user string) {
	// The snapshot lacks the writes of this transaction, which could otherwise bind two writers at once.
	for _, pod := range t.Staged {
		// A nil entry is a staged deletion.
		if pod == nil || pod.Kind != state.Pods || !canMountOn(v, state.BoundNode(pod)) {
			continue
		}

		if mountsVolume(pod, v, isSelected) {
			return pod.Meta.Name
		}
	}

	eachPossibleUser(t, v, func(pod *state.Object) bool {
		if _, isStaged := t.Staged[pod.Key]; !isStaged && mountsVolume(pod, v, isSelected) {
			user = pod.Meta.Name
		}

		return user == ""
	})

	return user
}

// checkVolumeDeletion refuses to delete a volume that is protected or that pods use. With d.Force
// it stops these pods instead, and reports whether the volume must be removed at once, because
// its node is dead or its driver fails, and cannot delete the data.
func checkVolumeDeletion(t *admission.Txn, old *state.Object, d admission.Deletion) (removeNow bool, err error) {
	// A repeated deletion needs no second check. With Force it goes on, because it may have to end one that is stuck.
	if old.Meta.IsDeleting() && !d.Force {
		return false, nil
	}

	v := state.Clone[*api.Volume](old)

	// The read makes this transaction conflict with one that binds a pod to the volume, see volumeGuard.
	t.Read(volumeGuard(v.Meta.Namespace, v.Meta.Name))

	// Force does not override deletion protection: CheckObstacles refuses a protected volume below.
	if d.Force && !admission.IsProtected(old, t.Now) {
		isStuck := v.Meta.IsDeleting() && v.Status.HasDriverProblem()
		return v.Status.Phase == api.VolumeLost || isStuck, stopVolumeUsers(t, v)
	}

	if err := admission.CheckObstacles(t, old); err != nil {
		return false, err
	}

	if pod := findVolumeUser(t, v, anyUser); pod != "" {
		const advice = "first stop its app or job, or remove the mount; if one apply does both, use -target for the app"

		return false, state.Conflict(api.Conflict, old.Ref(), "is used by pod %s: %s", pod, advice).
			BlockedBy(api.BlockedInUse, api.Pods.Ref(v.Meta.Namespace, pod))
	}

	return false, nil
}

// stopVolumeUsers deletes the pods that mount a volume. Other pods cannot mount it, because it
// is being deleted.
func stopVolumeUsers(t *admission.Txn, v *api.Volume) error {
	for _, pod := range listVolumeUsers(t, v) {
		if _, err := admission.DeleteObject(t, state.Pods, pod.Ref(), admission.Deletion{}); err != nil {
			return err
		}
	}

	return nil
}

// listVolumeUsers returns the pods that mount a volume and are not being deleted.
func listVolumeUsers(t *admission.Txn, v *api.Volume) (users []*state.Object) {
	eachPossibleUser(t, v, func(p *state.Object) bool {
		if mountsVolume(p, v, anyUser) && !p.Meta.IsDeleting() {
			users = append(users, p)
		}

		return true
	})

	return users
}

// describeDataOnDeadNode returns why a volume on a dead node cannot be deleted: its data may come back. It returns ""
// for other volumes, and if the node was deleted, because then the data is gone.
func describeDataOnDeadNode(t *admission.Txn, o *state.Object) string {
	// A held volume is lost because its data is missing, unclaimed or ambiguous, and not because its node is dead.
	v := state.View[*api.Volume](o)
	if v.Status.Phase != api.VolumeLost || v.Status.IsHeld() {
		return ""
	}

	if t.Peek(state.Nodes.Key("", v.Status.Node)) == nil {
		return ""
	}

	return fmt.Sprintf(
		"has its data on node %[1]s, which is dead: "+
			"start the node again, or give up the data with clusterd delete volume %[2]s -n %[3]s --force; "+
			"a stateful pod that may still run there also needs clusterd node confirm-off %[1]s",
		v.Status.Node, v.Meta.Name, v.Meta.Namespace,
	)
}
