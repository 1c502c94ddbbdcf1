package provider

import (
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// The cluster checks the variables and files of a pod with the configs and secrets that it has, and during a plan it
// does not have the new ones yet. Terraform plans a config before the apps that refer to it, so the provider records
// its sizes, and checks those apps and jobs itself.

// plannedContent is what a plan declares of a config or secret, without its values.
type plannedContent struct {
	sizes     map[string]int // bytes by key; 0 for an unknown value
	versions  []string       // those that its attributes ref and refs name
	isChanged bool
}

// checkContentSizes records the sizes of a config or secret, or checks an app or job with those recorded so far.
func (r *kindResource[O]) checkContentSizes(c change[O], isChanged bool, diags *diag.Diagnostics) {
	if !c.plan["id"].IsKnown() {
		return
	}

	switch spec := c.planned.GetSpec().(type) {
	case *api.ConfigSpec:
		r.recordContent(c, api.MeasureKeys(spec.Data, spec.BinaryData), isChanged)
	case *api.SecretSpec:
		var written api.Secret
		secretData{}.complete(&written, c.plan, c.prior, c.config)
		r.recordContent(c, api.MeasureKeys(written.Spec.Data, written.Spec.BinaryData), isChanged)
	case *api.AppSpec, *api.JobSpec:
		r.checkPodSizes(c, diags)
	}
}

func (r *kindResource[O]) recordContent(c change[O], sizes map[string]int, isChanged bool) {
	content := &plannedContent{sizes: sizes, isChanged: isChanged}

	addVersion := func(attributes hcl.Attributes, name string) {
		ref, _ := attributes.GetString(name)
		_, version, _ := strings.Cut(ref, "@")
		content.versions = append(content.versions, version)
	}

	addVersion(c.plan, "ref")

	refs := hcl.GetAttributes(c.plan[refsAttribute])
	for key := range refs {
		addVersion(refs, key)
	}

	r.cluster.inventory.update(r.getRef(c.planned.GetMeta()), func(known *record) { known.content = content })
}

// checkPodSizes adds an error if the pods of an app or job cannot start with the planned configs and secrets.
func (r *kindResource[O]) checkPodSizes(c change[O], diags *diag.Diagnostics) {
	template := getPodTemplate(c.planned.GetSpec())

	sizes := api.ValueSizes{}
	footprints := map[string]api.Footprint{}
	needsPods := c.prior == nil || !hasSameTemplate(c.planned, c.previous)

	for _, uses := range api.GroupUses(template.ContentUses()) {
		content := r.cluster.inventory.get(api.ContentRef(c.planned.GetMeta().Namespace, uses[0].Of)).content

		namesOther := func(u api.ContentUse) bool {
			return u.Version != "" && !slices.Contains(content.versions, u.Version)
		}
		if content == nil || slices.ContainsFunc(uses, namesOther) {
			continue
		}

		sizes[uses[0].Of] = content.sizes
		footprints[uses[0].Of] = api.NewFootprint(content.sizes)
		needsPods = needsPods || content.isChanged
	}

	// As in the cluster, users can still stop or unprotect an app whose config has grown earlier.
	if len(sizes) == 0 || !needsPods {
		return
	}

	report := func(field, message string) {
		addAttributeError(hcl.AttributeError{Path: r.toAttributePath("spec." + field), Message: message}, diags)
	}

	if large := template.FindLargeVariable(sizes); large != nil && !c.unknown.includeAny([]string{"ulimits"}) {
		report(large.Field, large.Message)
		return
	}

	// Only the cluster knows the default memory of the namespace, and so whether a lower budget applies.
	use := template.MeasureFiles(footprints)
	use.Budget = api.MaxFileBudget

	if use.Excess() > 0 {
		report(use.Field, use.DescribeExcess())
	}
}
