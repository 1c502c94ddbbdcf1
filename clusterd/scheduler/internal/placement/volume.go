package placement

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// volume is the state of one volume.
type volume struct {
	object     *api.Volume
	node       string // node that has the data or is declared; "" allows any node
	isDeleting bool
	hold       api.Cause       // why pods wait for its data; zero if they do not
	writers    string          // as declared
	users      map[string]bool // names of the pods that mount the volume; true if the pod may write
	planned    string          // node of the first pod that mounts the volume, until the API has stored that node
}

// dataNode returns the node that has or will get the data of the volume. It returns "" if none is chosen yet, or if
// pods on all nodes may write to it. A volume of a storage driver stays on the node of its pods while they exist.
func (v *volume) dataNode() string {
	if v.writers == api.WritersCluster {
		return ""
	}

	return cmp.Or(v.node, v.planned)
}

// findBlockingWriter returns the name of the pod that keeps others from writing to the volume, or "".
func (v *volume) findBlockingWriter() string {
	if (api.VolumeSpec{Writers: v.writers}).IsShared() {
		return ""
	}

	for _, name := range slices.Sorted(maps.Keys(v.users)) {
		if v.users[name] {
			return name
		}
	}

	return ""
}

// SetVolume adds or updates a volume. It returns the changes for which pending pods may have waited.
func (s *State) SetVolume(o *api.Volume) Changes {
	key := o.Meta.Namespace + "/" + o.Meta.Name
	v := s.volumes[key]
	if v == nil {
		v = &volume{users: map[string]bool{}}
		s.volumes[key] = v

		// Pods may be known before their volume. Counting those of other volumes again changes nothing.
		for _, p := range s.placed {
			s.countMounts(p, +1)
		}
	}

	// Volumes have no kind of change of their own. Like the labels of a node, they decide where a pod may run.
	changes := NodeChanged
	if v.object != nil && v.object.Status.Move.IsUnderway() && !o.Status.Move.IsUnderway() {
		changes |= RoomFreed // the move has ended, and no longer reserves resources on its target
	}

	s.reserveForMove(v.object, -1)
	s.reserveForMove(o, +1)

	v.object = o
	v.writers = o.Effective.Writers
	v.isDeleting = o.Meta.IsDeleting()
	v.node = cmp.Or(o.Status.Node, o.Effective.Node)

	v.hold = api.Cause{}
	if o.Status.IsHeld() {
		v.hold = api.Cause{Reason: o.Status.Reason, Message: o.Status.Message}
	} else if move := o.Status.Move; move.HoldsPods() {
		v.hold = api.Cause{Reason: api.ReasonVolumeMoving, Message: "it moves to node " + move.To}
	}

	return changes
}

// DeleteVolume removes a volume.
func (s *State) DeleteVolume(o *api.Volume) {
	key := o.Meta.Namespace + "/" + o.Meta.Name
	if v := s.volumes[key]; v != nil {
		s.reserveForMove(v.object, -1)
	}

	delete(s.volumes, key)
}

// countMounts records that a pod mounts its volumes (sign +1), or does not any more (-1).
func (s *State) countMounts(p placement, sign int32) {
	for _, m := range p.mounts {
		v := s.volumes[m.Name]
		if v == nil {
			continue
		}

		// A pod of a forecast has no name. This text takes its place in the message "used by pod …".
		name := "that was just placed"
		if p.pod != nil {
			name = p.pod.Meta.Name
		}

		if sign > 0 {
			v.planned = s.nodes[p.node].name
			v.users[name] = !m.ReadOnly

			continue
		}

		delete(v.users, name)

		if len(v.users) == 0 {
			v.planned = ""
		}
	}
}

// listMounts returns the volumes that pods with a template mount, named namespace/name.
func listMounts(namespace string, t *api.PodTemplate) []api.VolumeUse {
	mounts := t.Uses()
	for i := range mounts {
		mounts[i].Name = namespace + "/" + mounts[i].Name
	}

	return mounts
}

// findVolumeProblem returns which volume prevents a pod from running on any node. The reason is "" if none does.
func (s *State) findVolumeProblem(r *request) (reason api.Reason, message string) {
	// This state ignores volumes, see NewStateWithoutVolumes.
	if s.volumes == nil {
		return "", ""
	}

	for _, m := range r.mounts {
		name := m.Name[len(r.namespace)+1:]
		v := s.volumes[m.Name]

		// Only the volumes of stateful apps' ordinals have an owner. Any other volume counts as the pod's own.
		owner := cmp.Or(s.volumeOwners[m.Name], r.app)

		switch {
		case v == nil:
			return api.ReasonVolume, fmt.Sprintf("volume %s does not exist", name)
		case v.isDeleting:
			return api.ReasonVolume, fmt.Sprintf("volume %s is being deleted", name)
		case v.hold.Reason != "":
			return v.hold.Reason, fmt.Sprintf("volume %s is unavailable: %s", name, v.hold.Message)
		// A member is a replica of a stateful app. Another workload must not take its volume between its stop and its
		// next start (decision 103).
		case !m.ReadOnly && owner != r.app && !v.object.Effective.IsShared():
			return api.ReasonVolumeInUse, fmt.Sprintf("volume %s belongs to a member of %s", name, describeOwner(owner))
		case !m.ReadOnly && v.findBlockingWriter() != "":
			return api.ReasonVolumeInUse, fmt.Sprintf(
				"volume %s is used by pod %s, and one pod at a time may write to it", name, v.findBlockingWriter())
		}
	}

	return "", ""
}

// findDataNode returns the node that has the data of the pod's volumes or host directories, or "".
func (s *State) findDataNode(r *request) string {
	for _, m := range r.mounts {
		if v := s.volumes[m.Name]; v != nil && v.dataNode() != "" {
			return v.dataNode()
		}
	}

	return r.hostNode
}

// findRemoteVolume returns the first volume of the pod whose data is on another node than node i, and that node.
func (q *query) findRemoteVolume(i int) (name, node string) {
	for _, m := range q.mounts {
		v := q.volumes[m.Name]
		if v == nil {
			continue
		}

		if dataNode := v.dataNode(); dataNode != "" && dataNode != q.nodes[i].name {
			return m.Name[len(q.namespace)+1:], dataNode
		}
	}

	return "", ""
}
