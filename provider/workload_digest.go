package provider

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// imageDigests is the attribute with the digests of an app or job. The plan looks up those of new references and
// of loaded images, and the write carries them to the cluster. Its keys are containers, because an image may be
// sensitive.
const imageDigests = "image_digests"

// newImageDigests returns the attribute image_digests.
func newImageDigests[O api.Any]() *computedMap[O] {
	return &computedMap[O]{
		name: imageDigests,
		doc: "Digest of each container's image, by container name, such as `main`. Apply deploys the digests that " +
			"the plan shows, and fails if their tags have moved since the plan. The digest of a loaded image " +
			"follows its tag. That of an image from a registry stays the same until you change the reference. " +
			"A digest is null if it is not pinned, so that each node looks up the tag itself.",
		value: buildDigests[O],
		plan:  planDigests[O],
	}
}

// getPodTemplate returns the template in the spec of an app or job, or nil for other kinds.
func getPodTemplate(spec any) *api.PodTemplate {
	switch s := spec.(type) {
	case *api.AppSpec:
		return &s.PodTemplate
	case *api.JobSpec:
		return &s.PodTemplate
	}

	return nil
}

// buildDigests returns the digests of a stored app or job.
func buildDigests[O api.Any](o O, _ tftypes.Value) tftypes.Value {
	digests := hcl.Attributes{}
	for container, image := range getPodTemplate(o.GetEffective()).Images() {
		digests[container] = getDeclaredDigest(image)
	}

	return newStringMap(digests)
}

// getDeclaredDigest returns the digest in an image reference, or null.
func getDeclaredDigest(image string) tftypes.Value {
	if _, digest, ok := strings.Cut(image, "@"); ok {
		return hcl.NewString(digest)
	}

	return hcl.NullString()
}

// planDigests returns the digests of a planned app or job. It asks registries only for new references.
// What the cluster cannot find is unknown, because the same apply may push the image.
func planDigests[O api.Any](ctx context.Context, r *kindResource[O], c change[O]) tftypes.Value {
	if !hasKnownImages(c.plan) {
		return newUnknownStringMap()
	}

	template := getPodTemplate(c.planned.GetSpec())
	previousTemplate := getPodTemplate(c.previous.GetSpec())

	keepsPods := c.prior != nil && len(c.unknown) == 0 && reflect.DeepEqual(template, previousTemplate)
	if keepsPods && len(c.movedTags) == 0 {
		return c.prior[imageDigests]
	}

	// A floating reference has a tag but no digest. Those that the state already has keep their digest, even if the tag
	// has moved in its registry.
	found := readDigests(previousTemplate, c.prior)
	maps.Copy(found, c.movedTags)

	floating := template.Floating()

	isNew := func(image string) bool { return !slices.Contains(previousTemplate.Floating(), image) }

	if slices.ContainsFunc(floating, isNew) {
		current := lookUpDigests(ctx, r, c.planned, c.plan, found)
		maps.DeleteFunc(current, func(image, _ string) bool { return !isNew(image) })
		maps.Copy(found, current)
	}

	digests := hcl.Attributes{}
	for container, image := range template.Images() {
		switch {
		case !slices.Contains(floating, image):
			digests[container] = getDeclaredDigest(image)
		case found[image] != "":
			digests[container] = hcl.NewString(found[image])
		case keepsPods: // the cluster adds a missing digest only when the template changes
			digests[container] = hcl.NullString()
		default:
			digests[container] = hcl.UnknownString()
		}
	}

	return newStringMap(digests)
}

// findMovedTags returns the current digests of the loaded images that an app or job keeps using, but has with another
// digest, by reference. Unlike the tag of a registry, somebody of this cluster has moved such a tag on purpose.
func (r *kindResource[O]) findMovedTags(ctx context.Context, c change[O], diags *diag.Diagnostics) map[string]string {
	template := getPodTemplate(c.planned.GetSpec())
	canAsk := c.plan["namespace"].IsKnown() && r.cluster.hasClient()

	if template == nil || len(template.Floating()) == 0 || c.prior == nil || !canAsk {
		return nil
	}

	previous := getPodTemplate(c.previous.GetSpec())
	digests := readDigests(previous, c.prior)

	moved := r.lookUpLoaded(ctx, c, diags)
	maps.DeleteFunc(moved, func(image, digest string) bool {
		// A reference has one digest, so a sidecar with the ignored image is ignored, too.
		isIgnored := image == template.Image && c.plan.GetBool(ignoreImageChanges, false)
		return isIgnored || digest == digests[image] || !slices.Contains(previous.Floating(), image)
	})

	return moved
}

// lookUpLoaded returns the digests of the loaded images of a planned app or job, by reference. It asks no registry.
func (r *kindResource[O]) lookUpLoaded(ctx context.Context, c change[O], diags *diag.Diagnostics) map[string]string {
	namespace := c.planned.GetMeta().Namespace

	images, err := r.cluster.listLoadedImages(ctx, namespace)
	if api.Is(err, api.Denied) { // a role may deploy apps without reading images
		query := api.Clone(c.planned)
		getPodTemplate(query.GetSpec()).Pull = api.PullNever

		return lookUpDigests(ctx, r, query, c.plan, nil)
	}

	if err != nil {
		r.addPlanError(diags, err)
	}

	digests := map[string]string{}

	for _, image := range getPodTemplate(c.planned.GetSpec()).Floating() {
		if loaded, _ := api.FindLoadedImage(images, namespace, image); loaded != nil {
			digests[image] = loaded.Spec.Digest
		}
	}

	return digests
}

// listLoadedImages returns the loaded images that a namespace can use. It asks once, so all apps and jobs of a plan get
// the same build.
func (c *cluster) listLoadedImages(ctx context.Context, namespace string) ([]*api.Image, error) {
	list, _ := c.images.LoadOrStore(namespace, sync.OnceValues(func() (images []*api.Image, err error) {
		err = c.callForPlan(ctx, func(ctx context.Context) (err error) {
			images, err = c.client.ListUsableImages(ctx, namespace)
			return err
		})

		return images, err
	}))

	return list.(func() ([]*api.Image, error))()
}

// hasKnownImages reports whether the plan knows all containers, their images, and whether these get digests.
func hasKnownImages(plan hcl.Attributes) bool {
	values := []tftypes.Value{plan["image"], plan["pull"], plan["init"], plan["sidecars"]}
	for _, container := range hcl.GetAttributes(plan["sidecars"]) {
		values = append(values, container, hcl.GetAttributes(container)["image"])
	}

	for _, container := range hcl.GetElements(plan["init"]) {
		attributes := hcl.GetAttributes(container)
		values = append(values, container, attributes["name"], attributes["image"])
	}

	return !slices.ContainsFunc(values, func(v tftypes.Value) bool { return !v.IsKnown() })
}

// readDigests returns the known digests in a plan or state, by the references in its template that have none.
func readDigests(template *api.PodTemplate, values hcl.Attributes) map[string]string {
	byContainer := hcl.GetAttributes(values[imageDigests])

	digests := map[string]string{}
	for container, image := range template.Images() {
		if digest, ok := byContainer.GetString(container); ok && !strings.Contains(image, "@") {
			digests[image] = digest
		}
	}

	return digests
}

// lookUpDigests returns the digests that the cluster finds for the images of o, by reference. No registry
// is asked for those in kept.
func lookUpDigests[O api.Any](
	ctx context.Context, r *kindResource[O], o O, plan hcl.Attributes, kept map[string]string,
) (found map[string]string) {
	// The request needs the object's name. The namespace and pull_secret decide which registries are asked, and with
	// which credentials.
	isKnown := plan["name"].IsKnown() && plan["namespace"].IsKnown() && plan["pull_secret"].IsKnown()
	if !isKnown || !r.cluster.hasClient() {
		return nil
	}

	query := r.kind.Make()
	query.GetMeta().Namespace = o.GetMeta().Namespace
	query.GetMeta().Name = o.GetMeta().Name
	*getPodTemplate(query.GetSpec()) = keepOnlyImages(*getPodTemplate(o.GetSpec()))

	// The check of the planned write reports why the cluster or a registry does not answer.
	_ = r.cluster.callForPlan(ctx, func(ctx context.Context) (err error) {
		found, err = r.objects.WithDigests(kept).LookUpDigests(ctx, query)
		return err
	})

	return found
}

// withDigests returns a copy of r whose requests carry the digests that the plan changes. The cluster keeps the
// others, also if somebody has deployed another one since the plan. Its writes name the accepted undone images.
func (r *kindResource[O]) withDigests(o, previous O, plan, prior hcl.Attributes) *kindResource[O] {
	template := getPodTemplate(o.GetSpec())
	if template == nil {
		return r
	}

	previousTemplate := getPodTemplate(previous.GetSpec())
	previousImages := previousTemplate.Images()
	previousDigests := readDigests(previousTemplate, prior)
	planned := readDigests(template, plan)

	pinned := *r
	pinned.movedTags = map[string]bool{}

	changed := map[string]string{}
	for container, image := range template.Images() {
		switch {
		case planned[image] == "":
		case image != previousImages[container]:
			changed[image] = planned[image]
		case planned[image] != previousDigests[image]:
			changed[image] = planned[image]
			pinned.movedTags[image] = true
		}
	}

	isNoImage := func(ref string) bool { return !strings.HasPrefix(ref, "image/") }
	pinned.objects = r.objects.WithDigests(changed, slices.DeleteFunc(slices.Clone(r.cluster.accepted), isNoImage)...)

	return &pinned
}

// keepOnlyImages returns the template with only the fields that decide about the digests of its images.
func keepOnlyImages(t api.PodTemplate) api.PodTemplate {
	only := api.PodTemplate{
		Container:  api.Container{Image: t.Image},
		Sidecars:   map[string]api.Container{},
		Pull:       t.Pull,
		PullSecret: t.PullSecret,
	}
	for _, c := range t.Init {
		only.Init = append(only.Init, api.Init{Name: c.Name, Image: c.Image})
	}

	for name, c := range t.Sidecars {
		only.Sidecars[name] = api.Container{Image: c.Image}
	}

	return only
}
