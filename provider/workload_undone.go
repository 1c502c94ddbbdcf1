package provider

import (
	"github.com/hashicorp/terraform-plugin-framework/diag"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A plan fails if it brings back an image that a user has undone: a pipeline reads no warnings, and its next apply
// would release the bad version again. See decision 114.

// addUndoneImage adds the cluster's warning about an undone image as an error, unless the user insists on the image.
// previous is the object of the prior state, which is empty for a new resource.
func (r *kindResource[O]) addUndoneImage(diags *diag.Diagnostics, w api.PlanWarning, planned, previous O) {
	image := findImage(planned, w.Path)

	// Without a refresh, the state still has the undone image. Apply does not write an image that the plan leaves as it
	// is, see mergeDeployedImages.
	if image == findImage(previous, w.Path) && !r.movedTags[image] && planned.Ref() == previous.Ref() {
		return
	}

	at := toVisiblePath(r.toAttributePath(w.Path))

	// The user accepts an image, and not an object, so that one value covers all apps and jobs of a release.
	accepted := api.Images.Ref("", image)

	if r.cluster.isAccepted(accepted) {
		diags.AddAttributeWarning(at, w.Summary, w.Message)
		return
	}

	// terraform destroy begins with an ordinary plan, which the protocol does not mark. -refresh=false skips it.
	diags.AddAttributeError(at, w.Summary, w.Message+" Declare or load a repaired image, or the one that runs now. "+
		"Leave a migration job at its new image: going back to the previous image would run the job again. "+
		"If this is terraform destroy, add -refresh=false.\n\n"+
		"The apply would release the undone image again. "+r.cluster.describeAcceptance(accepted))
}

// findImage returns the image of an app or job at a field such as spec.image, or "".
func findImage(o api.Any, field string) string {
	for _, image := range getPodTemplate(o.GetSpec()).ImagePaths() {
		if "spec."+image.Path == field {
			return image.Reference
		}
	}

	return ""
}
