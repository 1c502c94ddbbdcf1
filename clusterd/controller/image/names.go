package image

import (
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/imageuse"
)

// The controller plans for loaded images, which users have uploaded without a registry. One plan covers the images with
// the same base name and owning namespace, because only those depend on each other. The api.Ref that identifies a plan
// has no kind, and no namespace if the images are shared by all namespaces.

// These indexes find objects by the base names of their images.
var (
	imagesByName = reconcile.NewIndex(api.Images, func(i *api.Image) []string { return []string{planOf(i).Name} })
	appsByName   = reconcile.NewIndex(api.Apps, listNamesOfApp)
	jobsByName   = reconcile.NewIndex(api.Jobs, listNamesOfJob)
	podsByName   = reconcile.NewIndex(api.Pods, listNamesOfPod)
)

// cutBaseName returns web for example.com/shop/web:1. All spellings of a repository have the same base name, and
// it is cheap enough for each write of a pod.
func cutBaseName(reference string) string {
	name := reference[strings.LastIndexByte(reference, '/')+1:]
	if end := strings.IndexAny(name, ":@"); end >= 0 {
		return name[:end]
	}

	return name
}

func planOf(i *api.Image) api.Ref {
	return api.Ref{Namespace: api.FindImageOwner(i), Name: cutBaseName(i.Spec.Repository)}
}

// appendNames adds the base names that are missing.
func appendNames(names []string, byContainer map[string]string) []string {
	for _, reference := range byContainer {
		if name := cutBaseName(reference); name != "" && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}

	return names
}

func listNamesOfApp(app *api.App) []string {
	names := appendNames(nil, app.Effective.Images())
	for _, rollout := range app.Status.History {
		names = appendNames(names, imageuse.ListRolloutImages(rollout))
	}

	return appendNames(names, imageuse.ListRolloutImages(app.Status.Rollout))
}

func listNamesOfJob(job *api.Job) []string {
	names := appendNames(nil, job.Effective.Images())
	for _, earlier := range job.Status.History {
		names = appendNames(names, imageuse.ListRolloutImages(earlier))
	}

	return names
}

func listNamesOfPod(pod *api.Pod) []string { return appendNames(nil, pod.Spec.Images()) }

// onUser returns a source for a kind that uses images, such as apps. When the result of part changes for an object, it
// enqueues the plans of the loaded images that the object may use.
func onUser[O api.Any](k *api.Kind[O], part func(O) any, listNames func(O) []string) reconcile.Source {
	return reconcile.OnChange(k, part, func(snap *reconcile.Snapshot, o O) (refs []api.Ref) {
		namespace := o.GetMeta().Namespace

		for _, name := range listNames(o) {
			own := imagesByName.List(snap, namespace, name)
			for _, image := range append(own, imagesByName.List(snap, api.SharedImageNamespace, name)...) {
				if api.CanUseImage(namespace, image) {
					refs = append(refs, planOf(image))
				}
			}
		}

		return refs
	})
}

// These select what plans depend on. Most writes of a status change none of it.

// selectOfApp needs only the length of the history: each entry was the current rollout before, so a new entry also
// changes the number of that rollout.
func selectOfApp(a *api.App) any {
	ro := &a.Status.Rollout
	return []any{a.Effective.Images(), ro.Number, ro.Generation, ro.Image, ro.Images, len(a.Status.History)}
}

func selectOfJob(j *api.Job) any { return []any{j.Effective.Images(), j.Status.ObservedGeneration} }

func selectOfNode(n *api.Node) any { return []any{n.Effective, n.Status.Health.Verdict, n.Status.Arch} }

func listPlansOfNamespace(snap *reconcile.Snapshot, ns *api.Namespace) (refs []api.Ref) {
	for _, image := range reconcile.List(snap, api.Images, ns.Meta.Name) {
		refs = append(refs, planOf(image))
	}

	return refs
}

// listPlansOfImage includes the shared images of its name, which an image of a namespace hides from its workloads.
func listPlansOfImage(snap *reconcile.Snapshot, image *api.Image) []api.Ref {
	own := planOf(image)
	isShared := func(i *api.Image) bool { return i.Spec.Shared }
	hasShared := slices.ContainsFunc(imagesByName.List(snap, api.SharedImageNamespace, own.Name), isShared)

	return append(reconcile.If(hasShared, api.Ref{Name: own.Name}), own)
}
