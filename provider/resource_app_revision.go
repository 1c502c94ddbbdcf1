package provider

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"sync"

	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

const revisionAttribute = "revision"

// newRevision returns the attribute revision of an app. See decision 114.
func newRevision() map[string]computedAttribute[*api.App] {
	return map[string]computedAttribute[*api.App]{revisionAttribute: {
		doc: "Short hash of the pod template. If a plan shows it as known after apply, the update replaces the " +
			"pods. The hash does not change with `clusterd restart`, or with configs and secrets that the app " +
			"refers to by name instead of `refs`. So it can differ from the revision of the pods.",
		value:        func(a *api.App) string { return a.Effective.TemplateRevision() },
		plan:         planRevision,
		isStillValid: hasTemplateOfState,
	}}
}

// hasTemplateOfState reports whether an app still has the template and the image digests of a state.
//
// A revision is a hash of JSON, so a build that renames a field computes another one for the same template. The state
// keeps its own, or an upgrade would run a job again that has the revision in its triggers.
func hasTemplateOfState(r *kindResource[*api.App], app *api.App, state hcl.Attributes) bool {
	previous, _ := r.readObject(state)

	// The state of an earlier build has lost this attribute under its earlier name, see state_upgrade.go.
	previous.Spec.PullSecret = cmp.Or(previous.Spec.PullSecret, app.Spec.PullSecret)

	inState := previous.Spec.Resolve(&anyDefaults, readDigests(&previous.Spec.PodTemplate, state))
	inCluster := app.Spec.Resolve(&anyDefaults, api.DigestsOf(app.Spec.PodTemplate, app.Effective.PodTemplate))

	return inState.TemplateRevision() == inCluster.TemplateRevision()
}

// listRevisionInputs returns the attributes from which the revision follows.
var listRevisionInputs = sync.OnceValue(func() []string {
	template := hcl.BuildAttributes(reflect.TypeFor[api.PodTemplate]())
	return slices.Collect(maps.Keys(template))
})

// anyDefaults stands for the defaults of every namespace, because no container can declare these values.
var anyDefaults = api.Defaults{CPU: "default", Memory: "default"}

// planRevision returns the revision in the state if the change keeps the pods, and else an unknown value.
//
// It must not ask the cluster. Terraform plans again during apply, and fails if a known value has changed because of
// another resource or a person. A tag that moves in between fails the apply anyway, through image_digests.
func planRevision(c change[*api.App]) tftypes.Value {
	isNew := c.prior == nil || c.planned.Meta.FormatID() != c.previous.Meta.FormatID()
	if isNew || c.unknown.includeAny(listRevisionInputs()) || !c.plan["stateful"].IsFullyKnown() {
		return hcl.UnknownString()
	}

	// The attribute unfinished records that the last apply has failed or has not ended. A plan that clears it resumes
	// the rollout.
	resumesRollout := hcl.IsSet(c.prior[unfinished]) && !hcl.IsSet(c.plan[unfinished])
	if resumesRollout || len(c.movedTags) > 0 || !hasSamePods(c) {
		return hcl.UnknownString()
	}

	return c.prior[revisionAttribute]
}

// hasSamePods reports whether the planned spec keeps the pods, whatever the defaults of the namespace are.
func hasSamePods(c change[*api.App]) bool {
	planned := c.planned.Spec
	previous := c.previous.Spec

	// The pods of a stateful app (its members) are also replaced for settings that are not part of their template.
	isolationOf := func(s api.AppSpec) string { return cmp.Or(s.Stateful.OnIsolation, api.AutoIsolated) }
	needsNewMembers := planned.Stateful != nil &&
		(previous.Stateful == nil || isolationOf(planned) != isolationOf(previous))

	switch {
	case reflect.DeepEqual(planned, previous): // spares a plan without changes the hashes
		return true
	// A container that no longer declares its cpu or memory gets the namespace's current default, which is unknown
	// here.
	case needsNewMembers, planned.NeedsNewDefaults(previous.PodTemplate):
		return false
	}

	digests := readDigests(&previous.PodTemplate, c.prior)
	revisionOf := func(s api.AppSpec, d *api.Defaults) string { return s.Resolve(d, digests).TemplateRevision() }

	if revisionOf(planned, &anyDefaults) == revisionOf(previous, &anyDefaults) {
		return true
	}

	// The change may only declare the cpu or memory that the pods have by default.
	current, _ := c.prior.GetString(revisionAttribute)

	return revisionOf(planned, nil) == current
}
