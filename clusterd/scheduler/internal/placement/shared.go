package placement

import (
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The first pod that mounts a shared volume chooses the node of all others. So it prefers one with room for all
// apps that name the volume.

// SetApp records what the pods of an app need on the nodes of its volumes. previous and current may be nil. It
// returns the changes for which pending pods may have waited.
func (s *State) SetApp(previous, current *api.App) Changes {
	if previous != nil {
		w, _ := NewWorkload(previous, api.PodPolicy{}) // an app is a workload
		s.removeDemand(w)
	}

	if current != nil && !current.Meta.IsDeleting() {
		w, _ := NewWorkload(current, api.PodPolicy{})
		s.addDemand(w)
	}

	return s.setRooms(previous, current)
}

// addDemand records what all pods of a workload need, under each volume that they mount by name. VolumeNames(0) leaves
// out the volumes that each pod has for itself.
func (s *State) addDemand(w Workload) {
	for _, name := range w.template.VolumeNames(0) {
		key := w.namespace + "/" + name
		if s.demands[key] == nil {
			s.demands[key] = map[string]resources{}
		}

		var demand resources

		demand.add(int64(w.pods), new(requestOf(&w.template)))
		s.demands[key][w.owner] = demand
	}
}

func (s *State) removeDemand(w Workload) {
	for _, name := range w.template.VolumeNames(0) {
		key := w.namespace + "/" + name
		delete(s.demands[key], w.owner)

		if len(s.demands[key]) == 0 {
			delete(s.demands, key)
		}
	}
}

// sumFollowers returns what the apps need that will have to run on the node that a request gets. It is nil if the
// request binds no shared volume.
func (s *State) sumFollowers(r *request) *resources {
	var byApp map[string]resources

	for _, m := range r.mounts {
		// Only a volume that is shared within one node, and has no node yet, makes other apps follow.
		if v := s.volumes[m.Name]; v == nil || v.writers != api.WritersNode || v.dataNode() != "" {
			continue
		}

		if byApp == nil {
			byApp = map[string]resources{}
		}

		maps.Copy(byApp, s.demands[m.Name])
	}

	if len(byApp) == 0 {
		return nil
	}

	var sum resources
	for _, demand := range byApp {
		sum.add(1, &demand)
	}

	return &sum
}

// assumeShared makes a state without volumes keep the pods of a request together on the node of its shared
// volumes, until the caller calls undo. It removes the other volumes from the request.
func (s *State) assumeShared(w Workload, r *request) (undo func()) {
	common := w.template.VolumeNames(0) // without the volumes of which each ordinal has its own

	// No pod can start on a volume whose data is in doubt (IsHeld), or that is switching nodes (HoldsPods).
	shared := slices.DeleteFunc(slices.Clone(w.Volumes), func(v *api.Volume) bool {
		return v.Effective.Writers != api.WritersNode || !slices.Contains(common, v.Meta.Name) ||
			v.Status.IsHeld() || v.Status.Move.HoldsPods()
	})
	if len(shared) == 0 {
		return func() {}
	}

	s.volumes = map[string]*volume{}
	for _, v := range shared {
		s.SetVolume(v)
	}

	r.mounts = slices.DeleteFunc(r.mounts, func(m api.VolumeUse) bool { return s.volumes[m.Name] == nil })
	s.addDemand(w)

	return func() {
		for _, v := range shared {
			s.DeleteVolume(v) // releases what a move reserves
		}

		s.removeDemand(w)
		s.volumes = nil
	}
}
