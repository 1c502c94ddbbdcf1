package workload

import (
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// These indexes find the users of a config or secret, such as config/web.
var (
	AppsByContent    = reconcile.NewIndex(api.Apps, ListAppContents)
	JobsByContent    = reconcile.NewIndex(api.Jobs, ListJobContents)
	PodsByContent    = reconcile.NewIndex(api.Pods, ListPodContents)
	RoutesByContent  = reconcile.NewIndex(api.Routes, ListRouteContents)
	VolumesByContent = reconcile.NewIndex(api.Volumes, ListVolumeContents)
)

// OnContents returns the sources that enqueue the users of a changed config or secret, or of one of its versions.
func OnContents(listUsers func(snap *reconcile.Snapshot, namespace, of string) []api.Ref) []reconcile.Source {
	return []reconcile.Source{
		reconcile.On(api.Configs, func(snap *reconcile.Snapshot, c *api.Config) []api.Ref {
			return listUsers(snap, c.Meta.Namespace, "config/"+c.Meta.Name)
		}),
		reconcile.On(api.Secrets, func(snap *reconcile.Snapshot, s *api.Secret) []api.Ref {
			return listUsers(snap, s.Meta.Namespace, "secret/"+s.Meta.Name)
		}),
		reconcile.On(api.Contents, func(snap *reconcile.Snapshot, c *api.Content) []api.Ref {
			return listUsers(snap, c.Meta.Namespace, c.Spec.Of)
		}),
	}
}

// ListAppContents returns the configs and secrets that an app or one of its rollouts uses, each once.
func ListAppContents(app *api.App) []string { return slices.Collect(maps.Keys(ListAppVersions(app))) }

// ListPodContents returns the configs and secrets that a pod uses, each once.
func ListPodContents(pod *api.Pod) []string { return slices.Collect(maps.Keys(pod.Spec.Contents)) }

// ListContents returns the configs and secrets that a template uses, each once.
func ListContents(t api.PodTemplate) (contents []string) {
	for _, u := range t.ContentUses() {
		if !slices.Contains(contents, u.Of) {
			contents = append(contents, u.Of)
		}
	}

	return contents
}

// ListVolumeContents returns the secrets for the backups and the restore of a volume, each once.
func ListVolumeContents(v *api.Volume) (contents []string) {
	for _, name := range slices.Compact(v.Effective.SecretNames(v.Meta.Namespace)) {
		contents = append(contents, "secret/"+name)
	}

	return contents
}

// ListJobContents returns the configs and secrets that a job or one of its runs in progress uses, each once.
func ListJobContents(job *api.Job) []string {
	contents := ListContents(job.Effective.PodTemplate)
	for _, used := range job.Status.Specs {
		contents = append(contents, ListContents(used.Spec.PodTemplate)...)
	}

	slices.Sort(contents)

	return slices.Compact(contents)
}

// ListAppVersions returns the configs and secrets that an app or one of its rollouts uses, with the versions
// that its spec names and that the rollouts use.
func ListAppVersions(app *api.App) map[string][]string {
	versions := map[string][]string{}
	for _, use := range app.Effective.ContentUses() {
		versions[use.Of] = []string{use.Version}
	}

	for _, r := range append([]api.Rollout{app.Status.Rollout}, app.Status.History...) {
		for of, hash := range r.Contents {
			versions[of] = append(versions[of], hash)
		}
	}

	return versions
}

// ListRouteContents returns the secrets and configs that a route may use, each once.
func ListRouteContents(r *api.Route) (contents []string) {
	if name := api.Deref(r.Effective.TLS).Secret; name != "" {
		contents = append(contents, "secret/"+name)
	}

	for _, use := range r.Effective.TrustUses() {
		contents = append(contents, use.Sources()...)
	}

	slices.Sort(contents)

	return slices.Compact(contents)
}
