package admission

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// VolumeLister is a Registry that can also read the configuration of images.
type VolumeLister interface {
	// ListVolumes returns the paths that an image declares with VOLUME. The credentials may be empty.
	ListVolumes(ctx context.Context, reference, username, password string) ([]string, error)
}

// WarnUnmountedVolumes warns of each VOLUME of an image that has no mount. Docker keeps such a directory when the
// container restarts, and pods do not. It leaves out the containers whose image and mounts stay the same.
func (p *Plan) WarnUnmountedVolumes(ctx context.Context, run *DryRun, effective api.PodTemplate) {
	ctx, cancel := context.WithTimeout(ctx, DigestTimeout)
	defer cancel()

	old, _ := state.View[*api.App](run.Old) // planAppPods reports the error
	previous := api.Deref(old).Effective.Containers()
	containers := effective.Containers()

	for _, name := range slices.Sorted(maps.Keys(containers)) {
		c := containers[name]
		if c.Image == previous[name].Image && slices.Equal(listTargets(c), listTargets(previous[name])) {
			continue
		}

		field := "spec.image"
		if name != api.MainContainer {
			field = api.FieldPath("spec.sidecars", name) + ".image"
		}

		for _, dir := range listImageVolumes(ctx, run, effective, c.Image) {
			if IsWithin(dir, listTargets(c)) {
				continue
			}

			p.Warn(api.PlanWarning{
				Reason:  api.WarnUnmountedData,
				Path:    field,
				Summary: fmt.Sprintf("Data in %q is lost when the container restarts", dir),
				Message: "The image declares this path as a VOLUME, and it has no mount. " +
					`To keep the data, mount a volume there. If it may be lost, mount { scratch = "1Gi" }.`,
			})
		}
	}
}

func listTargets(c api.Container) []string { return slices.Sorted(maps.Keys(c.Mounts)) }

// listImageVolumes returns the VOLUME paths of an effective image, or none if they are unknown. Other warnings report
// the problems of registries.
func listImageVolumes(ctx context.Context, run *DryRun, effective api.PodTemplate, image string) []string {
	t := run.Txn
	namespace := run.Next.Meta.Namespace

	// An image that was loaded into the cluster has its paths in the store, and needs no registry.
	if loaded, isLoaded, err := findLoadedImage(t, namespace, image); isLoaded || err != nil {
		return api.Deref(loaded).Spec.Volumes
	}

	_, digest, _ := strings.Cut(image, "@")
	lister, canList := t.admission.Registry.(VolumeLister)

	// A missing digest means that the registry has not resolved the tag, so it is not asked again. The exception is
	// pull = always, with which nothing has asked it yet.
	isUnresolved := digest == "" && effective.Pull != api.PullAlways

	// Dry runs that need no digests set NoQueries. UnknownImage stands for an image that is known only after the apply.
	if !canList || isUnresolved || t.Digests.NoQueries || effective.Pull == api.PullNever ||
		image == api.UnknownImage {
		return nil
	}

	// Until the namespace exists, nobody has decided which registries may be asked. run.Base is the stored state,
	// without the writes of the dry run.
	settings, _ := state.View[*api.Namespace](run.Base.Get(state.Namespaces.Key("", namespace)))
	if settings == nil || !allowsImage(api.Deref(settings.Effective.Allow), image) {
		return nil
	}

	query := newDigestQuery(namespace, settings.Effective, effective)
	query.reference = image

	username, password, err := t.admission.readPullSecret(run.Base, run.by, query)
	if err != nil {
		return nil
	}

	release, err := t.admission.Queries.Acquire(ctx, namespace, nil) // nil: no callback if it has to wait for a slot
	if err != nil {
		return nil
	}
	defer release()

	paths, _ := lister.ListVolumes(ctx, image, username, password)

	return paths
}
