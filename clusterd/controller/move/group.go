package move

import (
	"cmp"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// group has volumes of one node that move together, because pods mount several of them.
type group struct {
	volumes []*api.Volume
	pods    []*api.Pod // that mount one of them, and have not ended
	// absent has a pod for each app and job that would mount one of them, but has no such pod now.
	absent []*api.Pod
}

// user is a pod, or a pod that an app or job would create, with the names of its volumes.
type user struct {
	pod      *api.Pod
	volumes  []string
	isAbsent bool
}

// listUsers returns who mounts volumes, now or later. An app that sleeps could never wake if its volumes moved to
// different nodes.
//
// VolumeNames(0) returns the volumes that a spec mounts by their full names. For a pod, those are all of its volumes.
// For an app, they are the shared ones, and each ordinal of a stateful app adds its own.
func (s state) listUsers() (users []user) {
	for _, pod := range s.pods {
		if names := pod.Spec.VolumeNames(0); len(names) > 0 && !pod.Status.Phase.HasEnded() {
			users = append(users, user{pod: pod, volumes: names})
		}
	}

	for _, app := range s.apps {
		pod := &api.Pod{Meta: api.Meta{Namespace: app.Meta.Namespace}}
		pod.Spec = api.PodSpec{PodTemplate: app.Effective.PodTemplate, App: app.Meta.Name}

		shared := pod.Spec.VolumeNames(0)
		users = append(users, user{pod: pod, volumes: shared, isAbsent: true})

		// An app that has scaled down keeps the volumes of its higher ordinals, so the loop cannot stop at the number
		// of replicas. It uses the number of volumes as an upper bound.
		for ordinal := 0; app.Effective.Stateful != nil && ordinal < len(s.volumes); ordinal++ {
			names := slices.Concat(shared, pod.Spec.OrdinalVolumes(ordinal))
			users = append(users, user{pod: pod, volumes: names, isAbsent: true})
		}
	}

	for _, job := range s.jobs {
		pod := &api.Pod{Meta: api.Meta{Namespace: job.Meta.Namespace}}
		pod.Spec = api.PodSpec{PodTemplate: job.Effective.PodTemplate, Job: job.Meta.Name}
		users = append(users, user{pod: pod, volumes: pod.Spec.VolumeNames(0), isAbsent: true})
	}

	return users
}

// findGroup returns the group of a volume: all that are tied to it by a common user, directly or through other volumes.
// Volumes of one attempt to move, which share Move.ID, stay together whatever happens to their pods.
func (s state) findGroup(first *api.Volume, users []user) group {
	g := group{volumes: []*api.Volume{first}}

	// The loop also visits the volumes that it appends.
	for i := 0; i < len(g.volumes); i++ {
		current := g.volumes[i]

		var partners []string

		for _, u := range users {
			if slices.Contains(u.volumes, current.Meta.Name) {
				partners = append(partners, u.volumes...)
			}
		}

		for _, v := range s.volumes {
			isSameAttempt := v.Status.Move.IsUnderway() && v.Status.Move.ID == current.Status.Move.ID
			isTied := isSameAttempt || slices.Contains(partners, v.Meta.Name)

			// A volume that is being deleted, or is not on the disk of this node, has no data to move from here.
			if isTied && api.IsMovable(v) && v.Status.Node == first.Status.Node && !slices.Contains(g.volumes, v) {
				g.volumes = append(g.volumes, v)
			}
		}
	}

	for _, u := range users {
		g.addUser(u)
	}

	return g
}

// findMemberVolumes returns where the other ordinals (members) of the group's stateful app have their data. It maps
// each node to the name of one such volume that is there, or moves there.
func (s state) findMemberVolumes(g group) map[string]string {
	isMember := map[string]bool{}

	for _, app := range s.apps {
		members := cmp.Or(app.Effective.MostReplicas(), len(s.volumes)) // a stopped app may start all of them again

		var names []string
		for ordinal := 0; app.Effective.Stateful != nil && ordinal < members; ordinal++ {
			names = append(names, app.Effective.OrdinalVolumes(ordinal)...)
		}

		if slices.ContainsFunc(g.volumes, func(v *api.Volume) bool { return slices.Contains(names, v.Meta.Name) }) {
			for _, name := range names {
				isMember[name] = true
			}
		}
	}

	byNode := map[string]string{}

	for _, v := range s.volumes {
		if !isMember[v.Meta.Name] || !api.IsMovable(v) || slices.Contains(g.volumes, v) {
			continue
		}

		byNode[v.Status.Node] = v.Meta.Name
		if v.Status.Move.IsUnderway() {
			byNode[v.Status.Move.To] = v.Meta.Name
		}
	}

	return byNode
}

// addUser adds a user if it mounts a volume of the group. Pods that exist must be added first, because an absent user
// counts only if its app or job has no pod in the group.
func (g *group) addUser(u user) {
	isMounted := func(v *api.Volume) bool { return slices.Contains(u.volumes, v.Meta.Name) }
	hasSameOwner := func(pod *api.Pod) bool {
		return pod.Spec.App == u.pod.Spec.App && pod.Spec.Job == u.pod.Spec.Job
	}

	switch {
	case !slices.ContainsFunc(g.volumes, isMounted):
	case !u.isAbsent:
		g.pods = append(g.pods, u.pod)
	case !slices.ContainsFunc(g.pods, hasSameOwner) && !slices.ContainsFunc(g.absent, hasSameOwner):
		g.absent = append(g.absent, u.pod)
	}
}

// move returns the move of the group. The first volume has the resources that are reserved for all.
func (g group) move() api.VolumeMove { return g.volumes[0].Status.Move }

// isInOneAttempt reports whether all volumes take part in the same attempt.
func (g group) isInOneAttempt() bool {
	return g.move().IsUnderway() && g.all(func(v *api.Volume) bool { return v.Status.Move.ID == g.move().ID })
}

func (g group) all(is func(*api.Volume) bool) bool {
	return !slices.ContainsFunc(g.volumes, func(v *api.Volume) bool { return !is(v) })
}

// hasReached reports whether the source has reported a phase for all volumes.
func (g group) hasReached(phase api.CopyPhase) bool {
	return g.all(func(v *api.Volume) bool { return v.Status.CurrentCopy().Phase == phase })
}

// findDeclaredNode returns the first node that a volume of the group declares, or "".
func (g group) findDeclaredNode() string {
	for _, v := range g.volumes {
		if v.Effective.Node != "" {
			return v.Effective.Node
		}
	}

	return ""
}

// listBound returns the pods that have the volumes now.
func (g group) listBound() []*api.Pod {
	return slices.DeleteFunc(slices.Clone(g.pods), func(pod *api.Pod) bool { return pod.Spec.Node == "" })
}

// listFollowers returns the pods that the target needs room for. A pod that stops is left out if its app already
// has another one.
func (g group) listFollowers() []*api.Pod {
	return slices.DeleteFunc(slices.Clone(g.pods), func(pod *api.Pod) bool {
		return pod.Meta.IsDeleting() && slices.ContainsFunc(g.pods, func(other *api.Pod) bool {
			return other.Spec.App == pod.Spec.App && !other.Meta.IsDeleting()
		})
	})
}

// sumRequests returns what the pods reserve on the target.
func (g group) sumRequests() api.Resources {
	var cpu, memory int64

	pods := g.listFollowers()
	if len(pods) == 0 {
		return api.Resources{}
	}

	for _, pod := range pods {
		podCPU, podMemory := pod.Spec.Requests()
		cpu += podCPU
		memory += podMemory
	}

	return api.Resources{CPU: api.CPU(api.Cores(cpu)), Memory: api.Memory(api.Size(memory)), Pods: len(pods)}
}
