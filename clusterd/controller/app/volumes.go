package app

import (
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A mount of a stateful app that has a size gets a volume for each ordinal: data-0, data-1 and so on.
// The volume is created with the first pod of its ordinal, grows when the size in the app grows, and
// is kept when the app is deleted.

// withOrdinalVolumes returns the template with the volumes of an ordinal, and the sizes of these
// volumes by name.
func withOrdinalVolumes(t api.PodTemplate, ordinal int) (api.PodTemplate, map[string]api.Memory) {
	t = api.Clone(t)
	sizes := map[string]api.Memory{}
	for _, mounts := range t.AllMounts() {
		for path, m := range mounts {
			if m.Size == "" {
				continue
			}

			size := m.Size
			m.Volume = api.VolumeOfOrdinal(m.Volume, ordinal)
			m.Size = ""
			mounts[path] = m

			if size.Bytes() > sizes[m.Volume].Bytes() {
				sizes[m.Volume] = size
			}
		}
	}

	return t, sizes
}

// planVolumes plans to create the volumes that do not exist, and to enlarge those that are too small.
func (o *ordinals) planVolumes(sizes map[string]api.Memory) {
	for _, name := range slices.Sorted(maps.Keys(sizes)) {
		size := sizes[name]
		existing := o.state.Volumes[name]

		isPlanned := slices.ContainsFunc(o.Volumes, func(v *api.Volume) bool { return v.Meta.Name == name })
		isLargeEnough := existing != nil && existing.Spec.Size.Bytes() >= size.Bytes()
		if isPlanned || isLargeEnough {
			continue
		}

		if c := o.state.Refused[api.Volumes.Ref(o.app.Meta.Namespace, name)]; c != nil {
			o.waitForRefused(c)
			continue
		}

		if existing == nil {
			o.Volumes = append(o.Volumes, &api.Volume{
				Meta: api.Meta{Name: name, Namespace: o.app.Meta.Namespace, Labels: o.app.Meta.Labels},
				Spec: api.VolumeSpec{Size: size},
			})
		} else if !existing.Meta.IsDeleting() {
			larger := *existing
			larger.Spec.Size = size
			o.Volumes = append(o.Volumes, &larger)
		}
	}
}

// growVolumes enlarges the volumes of ordinals that have a pod.
func (o *ordinals) growVolumes() {
	if len(o.state.Volumes) == 0 {
		return
	}

	for n := range o.desired {
		if o.podOf[n] != nil {
			_, sizes := withOrdinalVolumes(o.target.template, n)
			maps.DeleteFunc(sizes, func(name string, _ api.Memory) bool { return o.state.Volumes[name] == nil })
			o.planVolumes(sizes)
		}
	}
}

// findRefusal returns why the API refuses the pod of an ordinal, or a volume that the pod needs and
// that does not exist. It returns nil if the pod can be created.
func (o *ordinals) findRefusal(template api.PodTemplate, ordinal int, pod string) *api.Cause {
	_, sizes := withOrdinalVolumes(template, ordinal)
	for _, name := range slices.Sorted(maps.Keys(sizes)) {
		if c := o.state.Refused[api.Volumes.Ref(o.app.Meta.Namespace, name)]; c != nil && o.state.Volumes[name] == nil {
			return c
		}
	}

	return o.state.Refused[api.Pods.Ref(o.app.Meta.Namespace, pod)]
}
