package placement

import (
	"cmp"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// moveVolumes moves the volumes of drained nodes with their pods, by the rules of the move controller.
func (s *simulation) moveVolumes(volumes []*api.Volume) {
	users := map[*volume][]*replica{}

	for _, r := range s.replicas {
		for _, m := range r.request.mounts {
			users[s.volumes[m.Name]] = append(users[s.volumes[m.Name]], r)
		}
	}

	isDecided := map[*volume]bool{}

	for _, o := range volumes {
		first := s.volumes[o.Meta.Namespace+"/"+o.Meta.Name]
		source := s.nodeOf[o.Status.Node]

		// A move copies the data from its node, so a node that is gone cannot give up its volumes.
		canSend := source != nil && source.Effective.Drain != nil && !source.Status.Health.Gone()
		if !canSend || isDecided[first] || !api.MustLeave(o, source) {
			continue
		}

		// The volumes that a pod has on this node move together, because it can run on only one node. The group grows
		// during the loop, as these volumes may have further users. The followers are all replicas that move with it.
		group := []*volume{first}
		isDecided[first] = true

		var followers []*replica

		for i := 0; i < len(group); i++ {
			for _, r := range users[group[i]] {
				if !slices.Contains(followers, r) {
					followers = append(followers, r)
				}

				for _, m := range r.request.mounts {
					if v := s.volumes[m.Name]; v != nil && v.node == first.node && !isDecided[v] {
						isDecided[v] = true
						group = append(group, v)
					}
				}
			}
		}

		s.moveGroup(group, followers)
	}
}

// moveGroup moves volumes of one node and the replicas that mount them, or strands the replicas.
func (s *simulation) moveGroup(group []*volume, followers []*replica) {
	source := group[0].node
	declared := "" // the node that the spec of a volume names, which is then the only possible target

	var volumes []*api.Volume

	for _, v := range group {
		volumes = append(volumes, v.object)
		declared = cmp.Or(declared, v.object.Effective.Node)
	}

	// A member of a stateful app avoids the nodes of the others, or one machine could take the quorum with it.
	var pods []*api.Pod

	hasMember := map[string]bool{}

	for _, r := range followers {
		pods = append(pods, r.next)

		for n := 0; r.request.isMember && n < len(r.workload.Slots); n++ {
			hasMember[s.findRoomNode(s.rooms[ordinal{r.request.app, n}])] = true
		}
	}

	target, problem := s.FindMoveTarget(volumes, pods, func(node string) bool {
		if declared != "" {
			return node == declared
		}

		return node != source && !hasMember[node]
	})
	if target == "" {
		// hasMember includes the moving member's own node, so only a second entry is worth a mention.
		if declared == "" && len(hasMember) > 1 {
			problem += ", apart from those of other members"
		}

		for _, r := range followers {
			r.isStranded = true
			r.problem = "volume " + volumes[0].Meta.Name + " cannot leave node " + source + ": " + problem
		}

		return
	}

	for _, v := range volumes {
		moved := *v
		moved.Status.Node = target
		s.SetVolume(&moved)

		if n := &s.nodes[s.index[target]]; n.freeDisk > 0 {
			n.freeDisk = max(n.freeDisk-api.VolumeDiskBytes(v), 1) // 0 would mean unknown
		}
	}

	s.schedule(followers)
}
