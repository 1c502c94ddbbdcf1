package app

import (
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A mount of a stateful app that has a size gets a volume for each ordinal: data-0, data-1 and so on.
// The volume is created with the first pod of its ordinal, grows when the size in the app grows, and
// is kept when the app is deleted. It is protected, unless the app sets deletion_protection = false.

// planVolumes plans to create the volumes that do not exist, and to enlarge those that are too small.
func planVolumes(app *api.App, sizes map[string]api.Memory, s workload.State) (c changes) {
	for _, name := range slices.Sorted(maps.Keys(sizes)) {
		size := sizes[name]
		existing := s.Volumes[name]

		isLargeEnough := existing != nil && existing.Spec.Size.Bytes() >= size.Bytes()
		if isLargeEnough {
			continue
		}

		if refusal := s.Refused[api.Volumes.Ref(app.Meta.Namespace, name)]; refusal != nil {
			c.waitForRefused(refusal)
			continue
		}

		if existing == nil {
			c.Volumes = append(c.Volumes, &api.Volume{
				Meta: api.Meta{
					Name:      name,
					Namespace: app.Meta.Namespace,
					Labels:    app.Meta.Labels,
					Owner:     new(api.Apps.Ref(app.Meta.Namespace, app.Meta.Name)),
				},
				Spec: api.VolumeSpec{
					Size:               size,
					Driver:             chooseDriver(s.Volumes[name[:strings.LastIndex(name, "-")]+"-0"]),
					DeletionProtection: chooseVolumeProtection(app),
				},
			})
		} else if !existing.Meta.IsDeleting() {
			larger := *existing
			larger.Spec.Size = size
			c.Volumes = append(c.Volumes, &larger)
		}
	}

	return c
}

// chooseDriver returns the driver for the volume of a new ordinal: that of the first one, which may be nil.
func chooseDriver(first *api.Volume) *api.VolumeDriver {
	d := api.Deref(first).Spec.Driver
	if d != nil && d.Handle != "" { // its parameters describe that one volume
		return &api.VolumeDriver{Name: d.Name, Secret: d.Secret, MountFlags: d.MountFlags}
	}

	return d
}

// chooseVolumeProtection returns deletion_protection for the volumes of an app's ordinals. nil leaves them protected.
// Only an explicit false in the app lifts the protection, because a default is no decision to give up data.
func chooseVolumeProtection(app *api.App) *bool {
	if declared := app.Spec.DeletionProtection; declared != nil && !*declared {
		return new(false)
	}

	return nil
}

// withVolumeProtection adds to the planned volumes those to which the app must pass on a change of deletion_protection:
// all that it has created, also for ordinals that it no longer has. It also protects those that it has inherited.
func withVolumeProtection(planned []*api.Volume, app *api.App, s workload.State) []*api.Volume {
	wanted := chooseVolumeProtection(app)

	var outdated []string
	for name, v := range s.Volumes {
		owner := api.AppOfVolume(&v.Meta)
		isUpToDate := reflect.DeepEqual(v.Spec.DeletionProtection, wanted)
		isRefused := s.Refused[api.Volumes.Ref(app.Meta.Namespace, name)] != nil

		// A volume has no owner if no app has created it, or if a user or a Terraform resource has taken it over.
		if owner == "" || (isUpToDate && owner == app.Meta.Name) || isRefused || v.Meta.IsDeleting() {
			continue
		}

		// A renamed app inherits the volumes of its predecessor. They are protected again, because deletion_protection
		// = false in the predecessor was no decision about the data of this app. It also becomes their owner, or it
		// would be refused the data of a deleted app when it is created again.
		isInherited := wanted == nil && isVolumeOfOrdinal(app, name)
		if isUpToDate && app.Meta.IsDeleting() {
			continue // it must not take them back from its successor
		}

		if owner == app.Meta.Name || isInherited {
			outdated = append(outdated, name)
		}
	}

	slices.Sort(outdated)

	positions := map[string]int{}
	for i, v := range planned {
		positions[v.Meta.Name] = i
	}

	for _, name := range outdated {
		i, isPlanned := positions[name]
		if !isPlanned {
			i = len(planned)
			planned = append(planned, new(*s.Volumes[name]))
		}

		planned[i].Meta.Owner = new(api.Apps.Ref(app.Meta.Namespace, app.Meta.Name))
		planned[i].Spec.DeletionProtection = wanted
	}

	return planned
}

// isVolumeOfOrdinal reports whether one of the ordinals of an app has the volume for itself.
func isVolumeOfOrdinal(app *api.App, name string) bool {
	isShared := slices.Contains(app.Effective.VolumeNames(0), name) // 0 replicas leave out the volumes of ordinals
	return !isShared && slices.Contains(app.Effective.VolumeNames(api.DesiredAwake(app)), name)
}

// growVolumes enlarges the volumes of ordinals that have a pod. It leaves out missing volumes, which are only created
// together with a pod.
func (m *stateful) growVolumes() (c changes) {
	if len(m.state.Volumes) == 0 {
		return c // saves a copy of the template for each ordinal
	}

	for n := range m.desired {
		if m.pods.byOrdinal[n] != nil {
			_, sizes := m.target.template.WithOrdinalVolumes(n)
			maps.DeleteFunc(sizes, func(name string, _ api.Memory) bool { return m.state.Volumes[name] == nil })
			c.add(planVolumes(m.app, sizes, m.state))
		}
	}

	return c
}

// findRefusal returns why the API refuses the pod of an ordinal, or a volume that the pod needs and
// that does not exist. It returns nil if the pod can be created.
func (m *stateful) findRefusal(pod string, sizes map[string]api.Memory) *api.Cause {
	for _, name := range slices.Sorted(maps.Keys(sizes)) {
		if c := m.state.Refused[api.Volumes.Ref(m.app.Meta.Namespace, name)]; c != nil && m.state.Volumes[name] == nil {
			return c
		}
	}

	return m.state.Refused[api.Pods.Ref(m.app.Meta.Namespace, pod)]
}
