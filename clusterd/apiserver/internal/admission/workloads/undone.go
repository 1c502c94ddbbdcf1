package workloads

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// An app or job remembers the images that a user has undone, so that the next run of the unchanged pipeline does not
// release them again (decision 114). A write that accepts such an image, or restores its rollout, ends its record.

// maxUndone is how many undone images an app or job remembers.
const maxUndone = 16

// recordUndone updates o.Meta.Undone for a write whose effective template is next. old may be nil.
func recordUndone(t *admission.Txn, old, o *state.Object, in *admission.Write, next api.PodTemplate) {
	if old == nil {
		return
	}

	stored := old.Shared()

	_, previous := t.RulesOf(o.Kind).Workload.GetTemplates(stored)
	before, after := listImages(previous), listImages(next)

	o.Meta.Undone = slices.DeleteFunc(slices.Clone(old.Meta.Undone), func(u api.UndoneImage) bool {
		return slices.ContainsFunc(after, func(image string) bool { return isBroughtBackBy(u, image, before) })
	})

	// After an automatic rollback, the next apply must be able to try again.
	if in.RestoreRollout == 0 || t.By.Role != state.RoleUser {
		return
	}

	// A user who restores a failed or an undone release goes forward, and says nothing against the current images.
	isFailed := api.Deref(api.FindRestorable(stored, in.RestoreRollout)).Phase != api.RolloutComplete
	if isFailed || len(o.Meta.Undone) < len(old.Meta.Undone) {
		return
	}

	for _, image := range before {
		if !slices.Contains(after, image) {
			o.Meta.Undone = slices.Insert(o.Meta.Undone, 0, api.UndoneImage{Image: image, By: t.By.String(), At: t.Now})
		}
	}

	o.Meta.Undone = o.Meta.Undone[:min(len(o.Meta.Undone), maxUndone)]
}

// listImages returns the images of a template, sorted and each once.
func listImages(t api.PodTemplate) []string {
	return slices.Compact(slices.Sorted(maps.Values(t.Images())))
}

// findUndoneImages returns a warning for each image of a write that a user has undone in the stored app or job, which
// may be nil. It leaves out the accepted ones, such as image/shop:1.5.
func findUndoneImages(
	t *admission.Txn, stored *state.Object, declared api.PodTemplate, digests map[string]string, accepted ...string,
) (found []api.PlanWarning) {
	if stored == nil || len(stored.Meta.Undone) == 0 {
		return nil
	}

	_, current := admission.ReadPodTemplates(t, stored)
	running := listImages(current)
	pinned := declared.Pinned(digests).ImagePaths()

	for i, image := range declared.ImagePaths() {
		at := slices.IndexFunc(stored.Meta.Undone, func(u api.UndoneImage) bool {
			return isBroughtBackBy(u, pinned[i].Reference, running)
		})
		// A record without a digest also matches the running build of its tag, which would block even clusterd scale.
		isRunning := slices.Contains(running, pinned[i].Reference)
		if at < 0 || isRunning || slices.Contains(accepted, api.Images.Ref("", image.Reference).String()) {
			continue
		}

		undone := stored.Meta.Undone[at]
		found = append(found, api.PlanWarning{
			Reason:  api.WarnUndoneImage,
			Path:    "spec." + image.Path,
			Summary: "This plan brings back the undone image " + api.ShortImage(image.Reference),
			Message: fmt.Sprintf("%s undid %s in %s at %s, with clusterd rollout undo.",
				undone.By, api.ShortImage(undone.Image), stored.Ref(), admission.FormatTime(undone.At)),
		})
	}

	return found
}

// isBroughtBackBy reports whether an image is the undone one: it has the same digest, or the same name where a digest
// is unknown. running are the images that the app or job has now. All have their digests, as in an effective spec.
func isBroughtBackBy(u api.UndoneImage, image string, running []string) bool {
	undoneName, undoneDigest, _ := strings.Cut(u.Image, "@")
	name, digest, _ := strings.Cut(image, "@")

	if undoneDigest == "" || digest == "" {
		return name == undoneName
	}

	// If the undo has only changed the tag, a third tag of the same digest brings nothing back.
	isRunning := slices.ContainsFunc(running, func(r string) bool { return strings.HasSuffix(r, "@"+digest) })

	return digest == undoneDigest && (name == undoneName || !isRunning)
}
