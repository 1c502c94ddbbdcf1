package provider

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/follow"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// A pipeline may deploy images with clusterd set image, while Terraform manages the rest of an app or job.

// ignoreImageChanges is the attribute that leaves image to a pipeline. Unlike ignore_changes, a module can
// set it from a variable.
const ignoreImageChanges = "ignore_image_changes"

var ignoreImageChangesAttribute = schema.BoolAttribute{
	Optional: true,
	MarkdownDescription: "Use `image` only to create the object, so that you can deploy later images with " +
		"`clusterd set image`. Unlike `ignore_changes = [image]`, you can set it from a variable. It also ignores a " +
		"new build that you load under the same tag, and refuses a replacement with another image. Default: `false`.",
}

// planIgnoredImage keeps the image of the state if the resource ignores its changes.
func planIgnoredImage(plan, prior hcl.Attributes, diags *diag.Diagnostics) {
	if !plan[ignoreImageChanges].IsKnown() && !plan["image"].Equal(prior["image"]) {
		diags.AddAttributeError(path.Root(ignoreImageChanges), "Unknown "+ignoreImageChanges,
			"It decides whether the image changes, so the plan must know it. Do not derive it from other resources.")
	}

	if plan.GetBool(ignoreImageChanges, false) {
		plan["image"] = prior["image"]
	}
}

// checkReplacedImage refuses a replacement of old that would start the ignored image, which is old code on today's
// data. The plan cannot keep the deployed image, because Terraform requires the configured one in a new resource.
func (r *kindResource[O]) checkReplacedImage(ctx context.Context, c change[O], old api.Ref, diags *diag.Diagnostics) {
	// Terraform names no replaced object for a tainted resource, or for one with a new address.
	old = cmp.Or(old, r.getRef(c.planned.GetMeta()))
	if !c.plan.GetBool(ignoreImageChanges, false) || len(r.cluster.inventory.get(old).claims) == 0 {
		return
	}

	now, exists := findForPlan(ctx, r, old)
	if !exists || r.hasNeverWorked(now) { // another image is how a failed creation is repaired
		return
	}

	template := getPodTemplate(c.planned.GetSpec())
	planned := cmp.Or(template.Pinned(readDigests(template, c.plan)).Image, "an image that is not known yet")
	deployed := getPodTemplate(now.GetEffective()).Image

	// Either image may lack its digest.
	if !strings.HasPrefix(deployed+"@", planned+"@") && !strings.HasPrefix(planned, deployed+"@") {
		diags.AddAttributeError(path.Root("image"), "The replacement would not keep the deployed image",
			fmt.Sprintf("It would start %s in place of the deployed image. Set image = %q. To change the image on "+
				"purpose, set %s = false for this apply.", api.ShortImage(planned), deployed, ignoreImageChanges))
	}
}

// deployUnfinished is the value of the attribute unfinished for a rollout or run that no apply has begun. The state
// keeps it until the problem ends, because only the first refresh sees that the images have changed.
// States store this text, so it must not change.
var deployUnfinished = hcl.NewString("an image that was deployed outside Terraform has not worked yet")

// hasDeployedImages reports whether an app or job has other images than a state, and not from an apply that was killed.
func (r *kindResource[O]) hasDeployedImages(now O, state hcl.Attributes) bool {
	previous, _ := r.readObject(state)
	template := getPodTemplate(now.GetSpec())
	isEdited := state.GetBool(ignoreImageChanges, false) || now.GetMeta().EditedAt.Equal(now.GetMeta().WrittenAt)

	return template != nil && isEdited && !maps.Equal(template.Images(), getPodTemplate(previous.GetSpec()).Images())
}

// leaveToPipeline makes a failure a warning, and notes it in a state. After an error, no repair would be deployed.
func leaveToPipeline(f *failure, state hcl.Attributes) {
	state[unfinished] = deployUnfinished
	f.outcome = follow.NeedsAttention
	f.detail = "Its image was deployed outside Terraform, so the apply goes on, and does not retry that release. " +
		"If it has failed, deploy another image with clusterd set image."
}

// mergeDeployedImages returns the planned object and the one that the plan was made from, both with the images
// that the stored object has now in containers whose image the plan does not change. The provider does not see
// ignore_changes, so this applies to every app and job. Other kinds are returned as they are.
func (r *kindResource[O]) mergeDeployedImages(planned, was, now O) (mergedPlanned, mergedWas O) {
	current := getPodTemplate(now.GetSpec())
	if current == nil {
		return planned, was
	}

	mergedPlanned = api.Clone(planned)
	mergedWas = api.Clone(was)
	next := getPodTemplate(mergedPlanned.GetSpec())
	base := getPodTemplate(mergedWas.GetSpec())

	previousContainers := base.All()
	plannedContainers := next.All()

	for name, deployed := range current.All() {
		before, existed := previousContainers[name]
		after, stays := plannedContainers[name]

		if existed && stays && before.Image == after.Image && !r.movedTags[after.Image] {
			setImage(base, name, deployed.Image)
			setImage(next, name, deployed.Image)
		}
	}

	return mergedPlanned, mergedWas
}

// setImage sets the image of a container that the template has.
func setImage(t *api.PodTemplate, container, image string) {
	if i := t.FindInit(container); i >= 0 {
		t.Init[i].Image = image
	} else if c, ok := t.Sidecars[container]; ok {
		c.Image = image
		t.Sidecars[container] = c
	} else {
		t.Image = image
	}
}

// warnDeployedImages warns if an update has kept images that were deployed after its plan.
func (r *kindResource[O]) warnDeployedImages(written, declared O, diags *diag.Diagnostics) {
	template := getPodTemplate(written.GetSpec())
	if template == nil {
		return
	}

	planned := getPodTemplate(declared.GetSpec()).Images()

	var containers []string
	for container, image := range template.Images() {
		if image != planned[container] {
			containers = append(containers, container)
		}
	}

	if len(containers) == 0 {
		return
	}

	slices.Sort(containers)
	diags.AddWarning(
		human.Capitalize(r.formatObject(written.GetMeta()))+" keeps an image that was deployed after the plan",
		fmt.Sprintf("The plan did not change the image of container %s, so apply has not changed it either. "+
			"The next plan shows the difference, unless the resource ignores it.", strings.Join(containers, ", ")),
	)
}

// buildUpdatedState is buildState after an update. Terraform requires the planned values, so images that
// were deployed after the plan enter the state only with the next refresh.
func (r *kindResource[O]) buildUpdatedState(written O, plan hcl.Attributes, t tftypes.Type) tftypes.Value {
	built := r.buildState(written, plan, t)
	if getPodTemplate(written.GetSpec()) == nil {
		return built
	}

	state := maps.Clone(hcl.GetAttributes(built))
	for _, name := range []string{"image", "init", "sidecars"} {
		state[name] = plan[name]
	}

	if planned, ok := plan[revisionAttribute]; ok && planned.IsKnown() {
		state[revisionAttribute] = planned
	}

	digests := maps.Clone(hcl.GetAttributes(state[imageDigests]))
	for container, digest := range hcl.GetAttributes(plan[imageDigests]) {
		if digest.IsKnown() {
			digests[container] = digest
		}
	}

	state[imageDigests] = newStringMap(digests)

	return tftypes.NewValue(t, map[string]tftypes.Value(state))
}
