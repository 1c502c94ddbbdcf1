package admission

import (
	"cmp"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// volumeGuard returns the guard key of a volume. Each bind of a pod with the volume writes it,
// and the deletion of the volume reads it. So two pods cannot become writers at the same time,
// and a volume cannot be deleted while a pod is bound to it.
func volumeGuard(namespace, name string) string {
	return state.GuardPrefix + "volume/" + namespace + "/" + name
}

func decodeVolume(o *state.Object) (*api.Volume, error) {
	typed, err := o.Typed()
	if err != nil {
		return nil, err
	}

	return typed.(*api.Volume), nil
}

// checkVolumeUpdate refuses to shrink a volume, and to move one that has data.
func checkVolumeUpdate(old *state.Object, v *api.Volume) error {
	if old == nil {
		return nil
	}

	previous, err := decodeVolume(old)
	if err != nil {
		return err
	}

	var errs api.Errors
	if v.Spec.Size.Bytes() < previous.Effective.Size.Bytes() {
		errs.Addf("spec.size", "cannot shrink from %s to %s: create a smaller volume and copy the data",
			previous.Effective.Size, v.Spec.Size)
	}

	if node := previous.Status.Node; node != "" && v.Spec.Node != "" && v.Spec.Node != node {
		errs.Addf("spec.node",
			"cannot be changed, because the data is on node %s: create a volume on node %s and copy the data",
			node, v.Spec.Node)
	}

	if errs != nil {
		return state.Invalid(v.Ref(), errs)
	}

	return nil
}

// bindVolumes checks that a pod can use its volumes on the node to which it is being bound. A
// volume that has no node yet is bound to the same node. Only one pod may write to a volume.
func bindVolumes(t *Txn, o *state.Object, pod *api.Pod) error {
	k := state.Volumes
	for _, use := range pod.Spec.Uses() {
		object := t.Read(k.Key(pod.Meta.Namespace, use.Name))
		if object == nil {
			return state.Conflict(api.Conflict, o.Ref(), "volume %s does not exist", use.Name)
		}

		v, err := decodeVolume(object)
		if err != nil {
			return err
		}

		if v.Meta.IsDeleting() {
			return state.Conflict(api.Conflict, o.Ref(), "volume %s is being deleted", use.Name)
		}

		if node := cmp.Or(v.Status.Node, v.Effective.Node); node != "" && node != pod.Spec.Node {
			return state.Conflict(api.Conflict, o.Ref(), "volume %s is on node %s", use.Name, node)
		}

		if writer := findVolumeUser(t, v, pod.Spec.Node, o.Key, true); writer != "" && !use.ReadOnly {
			return state.Conflict(api.Conflict, o.Ref(),
				"volume %s is used by pod %s, and one pod at a time may write to it", use.Name, writer)
		}

		t.writeGuard(volumeGuard(pod.Meta.Namespace, use.Name))

		if v.Status.Node != "" {
			continue
		}

		v.Status.Node = pod.Spec.Node
		v.Status.Phase = api.VolumeBound
		bound := object.Copy()
		bound.Status = state.Marshal(v.Status)
		t.Put(bound)
	}

	return nil
}

// findVolumeUser returns the name of a pod on node that mounts the volume, or "". It ignores the
// pod at key except and, with writersOnly, pods that mount the volume read-only.
func findVolumeUser(t *Txn, v *api.Volume, node, except string, writersOnly bool) (user string) {
	pods := state.Pods
	check := func(p *state.Object) (found bool) {
		found = p.Key != except && p.Meta.Namespace == v.Meta.Namespace &&
			slices.ContainsFunc(p.Uses, func(u api.VolumeUse) bool {
				return u.Name == v.Meta.Name && !(writersOnly && u.ReadOnly)
			})
		if found {
			user = p.Meta.Name
		}

		return found
	}
	t.Snapshot().EachWhere(pods, "node", node, func(p *state.Object) bool {
		_, isStaged := t.Staged[p.Key]
		return isStaged || !check(p)
	})

	for _, p := range t.Staged {
		if p == nil || p.Kind != pods || state.BoundNode(p) != node {
			continue
		}

		derived := *p // a staged object has no Uses yet
		if derived.Derive() == nil && check(&derived) {
			break
		}
	}

	return user
}

// checkVolumeDeletion refuses to delete a volume that is protected or that pods use. With force
// it stops these pods instead, and reports whether the volume must be removed at once, because
// its node is dead and cannot delete the data.
func checkVolumeDeletion(t *Txn, old *state.Object, force bool) (removeNow bool, err error) {
	v, err := decodeVolume(old)
	if err != nil {
		return false, err
	}

	t.Read(volumeGuard(v.Meta.Namespace, v.Meta.Name))

	if force && !isProtected(old, t.Now) {
		return v.Status.Phase == api.VolumeLost, stopVolumeUsers(t, v)
	}

	if obstacle := findDeletionObstacle(t, old); obstacle != "" {
		return false, state.Conflict(api.Conflict, old.Ref(), "%s", obstacle)
	}

	if node := v.Status.Node; node != "" {
		if pod := findVolumeUser(t, v, node, "", false); pod != "" {
			return false, state.Conflict(api.Conflict, old.Ref(), "is used by pod %s: stop its app or job first", pod)
		}
	}

	return false, nil
}

// stopVolumeUsers deletes the pods that mount a volume. Other pods cannot mount it, because it
// is being deleted.
func stopVolumeUsers(t *Txn, v *api.Volume) error {
	if v.Status.Node == "" {
		return nil
	}

	var users []api.Ref
	t.Snapshot().EachWhere(state.Pods, "node", v.Status.Node, func(p *state.Object) bool {
		mounts := slices.ContainsFunc(p.Uses, func(u api.VolumeUse) bool { return u.Name == v.Meta.Name })
		if mounts && p.Meta.Namespace == v.Meta.Namespace && !p.Meta.IsDeleting() {
			users = append(users, p.Ref())
		}

		return true
	})

	for _, pod := range users {
		if _, err := DeleteObject(t, state.Pods, pod, Deletion{}); err != nil {
			return err
		}
	}

	return nil
}
