package workloads

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/volumes"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// checkData refuses a write with which an app would lose data, or start on data that is not its own (promise 16). One
// refusal lists all that is missing. Only new faults count, so that an app with an old one can still be scaled.
// It records in o the checks that it leaves to nodes.
//
// An undo or a rollback (isRestore) returns to a spec that has run before, and must stay possible whatever its faults.
// It is refused only if it leaves protected data, which the app may have got since.
func checkData(t *admission.Txn, old, o *state.Object, app *api.App, isRestore bool) error {
	// stored is the app as the write finds it, and predecessor the app whose data it must keep. They differ in the plan
	// of a replacement. That must fail for all that the create would fail for, because by then the old app is gone.
	stored := state.View[*api.App](old)

	predecessor := stored
	if t.Replaced != nil {
		stored = nil
		predecessor = state.View[*api.App](t.Replaced)
	}

	before := listDataMounts(t.Snapshot(), predecessor)
	after := listDataMounts(t.Snapshot(), app)
	added := subtractMounts(after, before)

	errs := slices.Concat(
		findLeftData(t, predecessor, app, subtractMounts(before, after), len(added) > 0),
		findLeftHostNodes(t, predecessor, app),
	)
	o.Meta.VolumeChecks = nil

	if !isRestore {
		unmounted, checks := findUnmountedVolumes(t, stored, app)
		o.Meta.VolumeChecks = checks

		errs = slices.Concat(
			errs,
			findInheritedData(t, app, added),
			findNewPasswords(t, stored, app),
			unmounted,
			findSharingReplicas(stored, app),
			findRoamingData(stored, app),
		)
	}

	switch {
	case len(errs) > 0:
		return state.Invalid(app.Ref(), errs[:min(len(errs), api.MaxErrors)])
	case isRestore:
		return nil
	}

	return checkOtherHostWriters(t, app.Ref(), stored, app)
}

// warnAboutData adds warnings if the pods of an app may miss their data after a write, or after a restore.
func warnAboutData(p *admission.Plan, snap *state.Snapshot, app *api.App) {
	warnSplitBackups(p, snap, app, listDataMounts(snap, app))
	warnHostNodes(p, snap, app)
}

// dataMount is a mount of storage that outlasts pods. A mount with a Size gives each ordinal of a stateful app its own
// volume. The volume of ordinal 0 then stands for all of them.
type dataMount struct {
	api.Mount
	field    string
	source   string      // identifies the storage in the cluster
	declared string      // the element of mounts, as HCL
	volume   *api.Volume // nil for a host directory, and if it does not exist yet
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

// listDataMounts returns the mounts of volumes and host directories. The app may be nil.
func listDataMounts(snap *state.Snapshot, app *api.App) (mounts []dataMount) {
	api.Deref(app).Effective.EachMount(func(field, target string, m api.Mount) {
		if m.Scratch != "" {
			return
		}

		mount := dataMount{Mount: m, field: field, declared: formatMount(target, m)}
		if m.Size != "" {
			mount.Volume = api.VolumeOfOrdinal(m.Volume, 0)
		}

		mount.source = mount.Source(target)

		if m.Volume != "" {
			mount.volume = state.View[*api.Volume](snap.Get(state.Volumes.Key(app.Meta.Namespace, mount.Volume)))
			mount.source = app.Meta.Namespace + "/" + mount.source
		}

		mounts = append(mounts, mount)
	})

	return mounts
}

// formatMount returns an element of mounts as HCL.
func formatMount(target string, m api.Mount) string {
	var attributes []string

	for _, a := range [][2]string{
		{"volume", m.Volume}, {"size", string(m.Size)}, {"path", m.Path}, {"scratch", string(m.Scratch)},
		{"host", m.Host}, {"writers", m.Writers}, {"owner", m.Owner}, {"mode", m.Mode},
	} {
		if a[1] != "" {
			attributes = append(attributes, fmt.Sprintf("%s = %q", a[0], a[1]))
		}
	}

	if api.Deref(m.FromImage) {
		attributes = append(attributes, "from_image = true")
	}

	return fmt.Sprintf("%q = { %s }", target, strings.Join(attributes, ", "))
}

// formatLines sets lines to paste apart from the text around them. Terraform does not wrap indented lines.
func formatLines(lines ...string) string { return "\n\n  " + strings.Join(lines, "\n  ") + "\n\n" }

// formatUnprotect returns the command with which a user gives up the protection of data.
func formatUnprotect(ref api.Ref) string {
	command := fmt.Sprintf("clusterd unprotect %s/%s -n %s", strings.ToLower(ref.Kind), ref.Name, ref.Namespace)
	return formatLines(command) + "That lasts for an hour, and deletes nothing."
}

// subtractMounts returns the writable mounts whose storage none of the others has.
func subtractMounts(mounts, others []dataMount) []dataMount {
	isKept := map[string]bool{}
	for _, m := range others {
		isKept[m.source] = true
	}

	return slices.DeleteFunc(slices.Clone(mounts), func(m dataMount) bool {
		return api.Deref(m.ReadOnly) || isKept[m.source]
	})
}

// findLeftData returns an error for each removed mount of protected data that the app would miss. A user who only
// removes the mount of a separate volume or a host directory has detached it on purpose.
func findLeftData(t *admission.Txn, old, app *api.App, removed []dataMount, addsMounts bool) (errs api.Errors) {
	// The fields of all mount points that are in use after the write, also by scratch space, configs and secrets.
	isMounted := map[string]bool{}
	app.Effective.EachMount(func(field, _ string, _ api.Mount) { isMounted[field] = true })

	for _, use := range app.Effective.ContentUses() {
		isMounted[use.At] = true
	}

	for _, left := range removed {
		// In a replacement, the plan lacks the mounts that are known only after apply, when it is too late to refuse.
		isMissed := isMounted[left.field] || addsMounts || left.Size != "" || t.Replaced != nil

		protector := findProtector(t, old, left)
		if !isMissed || protector.Name == "" {
			continue
		}

		keep := "this element of mounts:" + formatLines(left.declared)

		switch {
		case left.Host == "" && old.Meta.Namespace != app.Meta.Namespace:
			keep = "the namespace of the volume:" + formatLines(fmt.Sprintf("namespace = %q", old.Meta.Namespace))
		case left.Size != "" && app.Spec.Stateful == nil:
			keep = "stateful = {}, and " + keep
		}

		errs = append(errs, api.FieldError{
			Path:   "spec." + left.field,
			Reason: api.ReasonLeavesData,
			Message: "the app would start without its data, which is in " + left.String() + ". " +
				"To keep using the data, keep " + keep +
				"If you have copied the data, or no longer need it, first run:" + formatUnprotect(protector),
		})
	}

	return errs
}

// findProtector returns the object whose protection covers the data in a mount of an app. It returns the zero value if
// the mount has no data, or a user has given it up.
func findProtector(t *admission.Txn, app *api.App, m dataMount) (protector api.Ref) {
	if m.volume.HasProtectedData() && !m.volume.Meta.IsUnprotected(t.Now) {
		return m.volume.Ref()
	}

	app.Effective.EachHostData(func(field, _ string, _ api.Mount) {
		if field == m.field && protectsHostData(t, app) {
			protector = app.Ref()
		}
	})

	return protector
}

// findInheritedData returns an error for each new mount whose ordinals would get the volumes of a deleted app.
func findInheritedData(t *admission.Txn, app *api.App, added []dataMount) (errs api.Errors) {
	// Terraform renames an app by deleting it and creating another. Only its plan knows that the two belong together.
	if api.IsProvider(t.By.Program) && !t.IsPlan {
		return nil
	}

	for _, m := range added {
		// deletion_protection = false does not count: it gives the data up, but not to another app.
		if m.Size == "" || !m.volume.HasData() || m.volume.Meta.IsUnprotected(t.Now) {
			continue
		}

		// owner is "" for a volume that a user manages. CheckOwners refuses the volume of an app that exists.
		owner := api.AppOfVolume(&m.volume.Meta)
		if owner == "" || owner == app.Meta.Name || t.Peek(state.Apps.Key(app.Meta.Namespace, owner)) != nil {
			continue
		}

		errs = append(errs, api.FieldError{
			Path:   "spec." + m.field,
			Reason: api.ReasonInheritsData,
			Message: fmt.Sprintf("volume %s has the data of the deleted app %s. To start empty, choose another name "+
				"for volume. To take that data over, first run:%s", m.Volume, owner, formatUnprotect(m.volume.Ref())),
		})
	}

	return errs
}

// warnSplitBackups warns if a pod writes to several volumes with backups.
func warnSplitBackups(p *admission.Plan, snap *state.Snapshot, app *api.App, mounts []dataMount) {
	namespace := state.View[*api.Namespace](snap.Get(state.Namespaces.Key("", app.Meta.Namespace)))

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
}
