package workloads

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/volumes"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// warnAboutData adds warnings if the pods of an app may miss their data after a write, or after a restore. old may
// be nil.
func warnAboutData(p *admission.Plan, run *admission.DryRun, old, app *api.App) error {
	snap := run.Base

	before, err := listDataMounts(snap, old)
	if err != nil {
		return err
	}

	after, err := listDataMounts(snap, app)
	if err != nil {
		return err
	}

	added := subtractMounts(after, before)
	warnLeftData(p, app, subtractMounts(before, after), added)
	warnInheritedData(p, run, app, added)
	warnOtherHostWriters(p, snap, app, added)

	return errors.Join(warnSplitBackups(p, snap, app, after), warnHostNodes(p, snap, app))
}

// dataMount is a mount of storage that outlasts pods. A mount with a Size gives each ordinal of a stateful app its own
// volume. The volume of ordinal 0 then stands for all of them.
type dataMount struct {
	api.Mount
	field  string
	volume *api.Volume // nil for a host directory, and if it does not exist yet
}

// String names the storage, such as "volume data-0".
func (m dataMount) String() string {
	switch {
	case m.Host != "":
		return "host directory " + m.Host
	case m.Path != "":
		return "directory " + m.Path + " of volume " + m.Volume
	}

	return "volume " + m.Volume
}

// mayHaveData is always true for a host directory, whose content the cluster does not know. The volume of a storage
// driver has a size in its status once the driver has created it.
func (m dataMount) mayHaveData() bool {
	status := api.Deref(m.volume).Status
	return m.Host != "" || status.Data.HasExisted() || status.Driver.Size != ""
}

// listDataMounts returns the mounts of volumes and host directories. The app may be nil.
func listDataMounts(snap *state.Snapshot, app *api.App) (mounts []dataMount, err error) {
	api.Deref(app).Effective.EachMount(func(field, _ string, m api.Mount) {
		if m.Size != "" {
			m.Volume = api.VolumeOfOrdinal(m.Volume, 0)
		}

		if m.Scratch == "" {
			// A host directory has no volume name, so v is nil for it.
			v, failure := state.View[*api.Volume](snap.Get(state.Volumes.Key(app.Meta.Namespace, m.Volume)))
			mounts = append(mounts, dataMount{Mount: m, field: field, volume: v})
			err = errors.Join(err, failure)
		}
	})

	return mounts, err
}

// subtractMounts returns the writable mounts whose storage none of the others has.
func subtractMounts(mounts, others []dataMount) []dataMount {
	// The argument of Source is the mount point, which it ignores for volumes and host directories.
	isKept := map[string]bool{}
	for _, m := range others {
		isKept[m.Source("")] = true
	}

	return slices.DeleteFunc(slices.Clone(mounts), func(m dataMount) bool {
		return api.Deref(m.ReadOnly) || isKept[m.Source("")]
	})
}

// warnLeftData warns of storage with data that an app replaces by other storage. A removed mount counts as replaced if
// its mount point is still in use, or if the same write adds a mount. Otherwise it gets no warning.
func warnLeftData(p *admission.Plan, app *api.App, removed, added []dataMount) {
	// The fields of all mount points that are in use after the write, also by scratch space, configs and secrets.
	isMounted := map[string]bool{}
	app.Effective.EachMount(func(field, _ string, _ api.Mount) { isMounted[field] = true })

	for _, use := range app.Effective.ContentUses() {
		isMounted[use.At] = true
	}

	for _, left := range removed {
		isReplaced := isMounted[left.field] || len(added) > 0
		if isReplaced && left.mayHaveData() {
			field := left.field // the warning points at the new storage
			if !isMounted[field] {
				field = added[0].field
			}

			p.Warn(api.PlanWarning{
				Reason:  api.WarnOtherData,
				Path:    "spec." + field,
				Summary: "The app leaves its data in " + left.String(),
				Message: "The data is not copied, so the app starts empty unless the new storage has data already. " +
					"To stay with the data, keep the previous mount.",
			})
		}
	}
}

// warnInheritedData warns of new mounts whose ordinals get the volumes of a deleted app.
func warnInheritedData(p *admission.Plan, run *admission.DryRun, app *api.App, added []dataMount) {
	for _, m := range added {
		if m.Size == "" || !m.mayHaveData() {
			continue
		}

		// owner is "" for a volume that a user manages. run.Replaces is the app's previous name in a planned rename.
		owner := api.AppOfVolume(&m.volume.Meta)
		isOwn := owner == app.Meta.Name || run.Replaces == api.Apps.Ref(app.Meta.Namespace, owner)

		if owner != "" && !isOwn && run.Base.Get(state.Apps.Key(app.Meta.Namespace, owner)) == nil {
			p.Warn(api.PlanWarning{
				Reason:  api.WarnOtherData,
				Path:    "spec." + m.field,
				Summary: "The app starts on the data of the deleted app " + owner,
				Message: "It inherits volume " + m.Volume + ", as a renamed app should. " +
					"To start empty, choose another name for volume.",
			})
		}
	}
}

// warnOtherHostWriters warns of new mounts of host directories to which another app of the namespace writes.
func warnOtherHostWriters(p *admission.Plan, snap *state.Snapshot, app *api.App, added []dataMount) {
	// Apps that are per_node or spread over nodes are exempt: their directories belong to the nodes, or are network
	// mounts.
	if !app.Effective.StaysWithHost() {
		return
	}

	// snap is the state before the write, so the app itself has none of the added mounts there.
	snap.Each(state.Apps.Prefix(app.Meta.Namespace), "", func(o *state.Object) bool {
		other, _ := state.View[*api.App](o) // one that cannot be decoded has no pods

		api.Deref(other).Effective.EachMount(func(_, _ string, theirs api.Mount) {
			i := slices.IndexFunc(added, func(m dataMount) bool { return m.Host != "" && m.Host == theirs.Host })
			if i >= 0 && !api.Deref(theirs.ReadOnly) {
				p.Warn(api.PlanWarning{
					Reason:  api.WarnSecondWriter,
					Path:    "spec." + added[i].field,
					Summary: "App " + o.Meta.Name + " also writes to " + added[i].String(),
					Message: "Two databases on one directory damage it. If this app replaces that one, destroy that first.",
				})
			}
		})

		return true
	})
}

// warnSplitBackups warns if a pod writes to several volumes with backups.
func warnSplitBackups(p *admission.Plan, snap *state.Snapshot, app *api.App, mounts []dataMount) error {
	namespace, err := state.View[*api.Namespace](snap.Get(state.Namespaces.Key("", app.Meta.Namespace)))
	if err != nil {
		return err
	}

	saved := map[string]bool{}

	for _, m := range mounts {
		backup := api.Deref(namespace).Effective.Backup
		if m.volume != nil {
			backup = m.volume.Effective.Backup
		}

		if m.Volume != "" && !api.Deref(m.ReadOnly) && backup.IsEnabled() {
			saved[m.Volume] = true
		}
	}

	if len(saved) > 1 {
		p.Warn(api.PlanWarning{
			Reason:  api.WarnSplitBackup,
			Path:    "spec.mounts",
			Summary: "Volumes " + strings.Join(slices.Sorted(maps.Keys(saved)), ", ") + " have separate backups",
			Message: volumes.SplitBackupAdvice,
		})
	}

	return nil
}

// warnHostNodes warns if an app leaves the node of its host directories, or gets one by chance.
func warnHostNodes(p *admission.Plan, snap *state.Snapshot, app *api.App) error {
	spec := app.Effective
	if !spec.StaysWithHost() {
		return nil
	}

	if spec.Stateful == nil && spec.MostReplicas() > 1 {
		p.Warn(api.PlanWarning{
			Reason:  api.WarnSecondWriter,
			Path:    "spec.mounts",
			Summary: "Several pods write to host directory " + spec.WritesHost(),
			Message: "They all run on its node. A database needs replicas = 1, or stateful = {} for a node per member. " +
				`If the directory of any node will do, set placement.spread = "node".`,
		})
	}

	// HostNodes has the node of each ordinal's host directories, or "" for an ordinal that has none yet.
	if len(app.Status.Rollout.HostNodes) == 0 {
		return warnAnyHost(p, snap, spec.PodTemplate, spec.MostReplicas())
	}

	for _, name := range app.Status.Rollout.HostNodes {
		n, err := state.View[*api.Node](snap.Get(state.Nodes.Key("", name)))
		if err != nil {
			return err
		}

		if name != "" && !spec.KeepsHostNode(n) {
			p.Warn(api.PlanWarning{
				Reason:  api.WarnOtherData,
				Path:    "spec.placement",
				Summary: "The app leaves its data in host directory " + spec.WritesHost() + " of node " + name,
				Message: "That node was deleted, or placement.require excludes it. " +
					"The data is not copied, so the app starts empty unless its new node has the data already.",
			})
		}
	}

	return nil
}

// warnAnyHost warns if pods write to a host directory, and placement selects more nodes than there are pods.
func warnAnyHost(p *admission.Plan, snap *state.Snapshot, template api.PodTemplate, pods int) error {
	if template.WritesHost() == "" {
		return nil
	}

	nodes, err := state.ViewAll(snap, api.Nodes)
	selected := 0

	for _, n := range nodes {
		if api.SelectsAll(api.Deref(template.Placement).Require, n.Meta.Labels) {
			selected++
		}
	}

	// A single node leaves no choice, so it gets no warning even with 0 pods.
	if selected > max(pods, 1) {
		p.Warn(api.PlanWarning{
			Reason:  api.WarnOtherData,
			Path:    "spec.placement",
			Summary: fmt.Sprintf("Host directory %s can be that of any of %d nodes", template.WritesHost(), selected),
			Message: "Each node has its own directory. Select the node with the data in placement.require, " +
				"or use a volume. If the pod only reads, set read_only = true.",
		})
	}

	return err
}
