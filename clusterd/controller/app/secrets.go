package app

import (
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Terraform writes a secret first, and then the job or database that makes its new password valid. An app that
// followed the secret at once would be locked out. So it keeps the previous version until that workload, the
// installer, has run with the new one. See decision 6. The parameter "of" names a secret, such as secret/db.

var appsWithHeldSecrets = reconcile.NewSubset(api.Apps, func(a *api.App) bool { return len(a.Status.HeldSecrets) > 0 })

// listAppsAwaitingJob returns the apps whose secrets a change of a job may release.
func listAppsAwaitingJob(snap *reconcile.Snapshot, job *api.Job) []api.Ref {
	return reconcile.ListRefs(api.Apps, appsWithHeldSecrets.List(snap, job.Meta.Namespace)...)
}

// listAppsAwaitingApp returns the apps whose secrets a change of an app may release. Only a stateful app can be an
// installer, so no app waits for any other.
func listAppsAwaitingApp(snap *reconcile.Snapshot, app *api.App) []api.Ref {
	if app.Effective.Stateful == nil {
		return nil
	}

	return reconcile.ListRefs(api.Apps, appsWithHeldSecrets.List(snap, app.Meta.Namespace)...)
}

// observeContents returns the source of an app's configs and secrets, and the versions that it must not get yet.
func observeContents(snap *reconcile.Snapshot, app *api.App) (source api.ContentSource, held []api.HeldSecret) {
	current := app.Status.Rollout.Contents
	used := app.Effective.UsedContents()

	// The versions of earlier rollouts are fallbacks for a declared version that is missing or cannot be used.
	source = workload.NewContentSource(snap, app.Meta.Namespace)
	source.Used = app.Status.ListRolloutContents()

	// Kept overrides the declared version of each secret that is held back.
	source.Kept = map[string]string{}

	for _, of := range slices.Sorted(maps.Keys(current)) {
		if named, isUsed := used[of]; !isUsed || named != "" {
			continue // a version that the spec names changes only with the spec
		}

		secret, isSecret := snap.Find(api.ContentRef(app.Meta.Namespace, of)).(*api.Secret)
		if !isSecret || secret.Spec.Hash == current[of] {
			continue
		}

		awaited := findAwaited(snap, app, of, secret.Spec.Hash)
		if awaited.name == "" {
			continue
		}

		// A stateful app does not wait for a failed job. The app may be the database, and the job a migration that
		// cannot log in until the database has the new password. Each would wait for the other.
		if awaited.progress == jobFailed && app.Effective.Stateful != nil {
			continue
		}

		source.Kept[of] = current[of]
		held = append(held, api.HeldSecret{
			Name:    secret.Meta.Name,
			Version: secret.Spec.Hash,
			Since:   secret.Meta.WrittenAt,
			Awaits:  awaited.name,
		})
	}

	return source, held
}

// installer is a workload that gets the versions of a secret first: a stateful app or a job without a schedule, if its
// spec names a version of the secret instead of following the current one.
type installer struct {
	name     string // such as job/db-setup
	progress installProgress
}

// installProgress is how far an installer is with one version. A larger value is further.
type installProgress int

const (
	namesOtherVersion installProgress = iota
	jobFailed
	installing
	installed
)

// findAwaited returns an installer that has yet to run with a version of the secret, for one of the keys that the app
// uses, or the zero value. Each key counts by itself, because a job that uploads assets with one key does not make the
// password in another one valid.
func findAwaited(snap *reconcile.Snapshot, app *api.App, of, version string) installer {
	content := api.Deref(reconcile.Get(snap, api.Contents, app.Meta.Namespace, api.ContentName(of, version))).Spec

	var keys []string

	for _, use := range app.Effective.FollowedUses(of) {
		keys = append(keys, use.Key)
	}

	if slices.Contains(keys, "") { // a mount of the whole secret
		keys = slices.Concat(keys, content.Keys, content.BinaryKeys)
	}

	for _, key := range keys {
		found := findInstaller(snap, app.Meta.Namespace, of, key, version)
		if found.name != "" && found.progress != installed {
			return found
		}
	}

	return installer{}
}

// findInstaller returns the installer that is furthest with a version of a secret's key, or the zero value. An empty
// key means any.
//
// One that has run with the version is enough. The others may be clients, such as the migration of a configuration
// that is applied next week, and the previous password no longer works.
func findInstaller(snap *reconcile.Snapshot, namespace, of, key, version string) (furthest installer) {
	hasKey := func(u api.ContentUse) bool { return u.Of == of && (key == "" || u.Key == "" || u.Key == key) }

	add := func(name string, t *api.PodTemplate, progress installProgress) {
		named := t.NamedVersion(of)
		if named == "" || !slices.ContainsFunc(t.ContentUses(), hasKey) {
			return
		}

		if named != version {
			progress = namesOtherVersion
		}

		// Of installers with equal progress, the first by name wins, so that the app's status always names the same
		// one.
		winsTie := progress == furthest.progress && name < furthest.name
		if furthest.name == "" || progress > furthest.progress || winsTie {
			furthest = installer{name: name, progress: progress}
		}
	}

	for _, job := range workload.JobsByContent.List(snap, namespace, of) {
		if !api.StartsRun(job) || job.Meta.IsDeleting() {
			continue
		}

		progress := installing

		switch phase := job.Status.LastRun().Phase; {
		case job.Status.ObservedGeneration < job.Meta.Generation: // the run is that of another version
		case phase == api.RunSucceeded:
			progress = installed
		case phase == api.RunFailed:
			progress = jobFailed
		}

		add("job/"+job.Meta.Name, &job.Effective.PodTemplate, progress)
	}

	for _, app := range workload.AppsByContent.List(snap, namespace, of) {
		if app.Effective.Stateful == nil || app.Meta.IsDeleting() {
			continue
		}

		progress := installing
		if api.Deref(app.Status.LastHealthy()).Contents[of] == version {
			progress = installed
		}

		add("app/"+app.Meta.Name, &app.Effective.PodTemplate, progress)
	}

	return furthest
}
