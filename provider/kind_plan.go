package provider

import (
	"context"
	"slices"

	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// change is the planned change of a resource, as attributes and as the objects that they declare.
type change[O api.Any] struct {
	plan, prior       hcl.Attributes // prior is nil for a new resource
	config            hcl.Attributes // unlike the plan, it has the write-only values
	planned, previous O
	unknown           unknownPaths      // in the plan
	movedTags         map[string]string // new digests by image reference, see findMovedTags
}

// ModifyPlan satisfies resource.ResourceWithModifyPlan. It sets computed attributes and
// checks the planned change with the cluster. Terraform calls it again during apply, and
// then requires the same result for everything that was known.
//
// Terraform plans a replacement, such as that of a renamed object, in two calls. The first has the prior state. The
// second looks like a create: prior is nil, and only the private data names the old object.
func (r *kindResource[O]) ModifyPlan(
	ctx context.Context, req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse,
) {
	// The provider is not configured yet.
	if r.cluster == nil {
		return
	}

	plan := hcl.GetAttributes(req.Plan.Raw)
	prior := hcl.GetAttributes(req.State.Raw)
	config := hcl.GetAttributes(req.Config.Raw)
	previous, _ := r.readObject(prior)

	r.cluster.identifyForPlan(ctx)

	// A resource whose state belongs to another cluster must not be planned against this one.
	if !r.cluster.checkSame(ctx, prior, req.Private, &resp.Diagnostics) {
		return
	}

	if plan == nil {
		planDestroy(ctx, r, prior, resp.Private, &resp.Diagnostics)
		return
	}

	// These steps change the plan in place. They come first, because the computed attributes follow from their results.
	r.setNamespace(plan, prior, config)

	if prior != nil {
		hcl.KeepEquivalentQuantities(r.getSpecType(), plan, prior)
		planIgnoredImage(plan, prior, &resp.Diagnostics)
	}

	if r.writeOnly != nil {
		r.writeOnly.plan(ctx, r, plan, prior, config, &resp.Diagnostics)
	}

	o, dec := r.readObject(plan)
	c := change[O]{plan: plan, prior: prior, config: config, planned: o, previous: previous, unknown: dec.Unknown}
	c.movedTags = r.findMovedTags(ctx, c, &resp.Diagnostics)
	r.planComputed(c)

	if m := r.computedMap; m != nil {
		plan[m.name] = m.plan(ctx, r, c)
	}

	resp.Plan.Raw = tftypes.NewValue(resp.Plan.Raw.Type(), map[string]tftypes.Value(plan))
	if prior != nil && r.isNamespaced() && !plan["namespace"].Equal(prior["namespace"]) {
		resp.RequiresReplace = append(resp.RequiresReplace, path.Root("namespace"))
	}

	isRenamed := prior != nil && previous.GetMeta().FormatID() != o.GetMeta().FormatID()

	// replaced is the old object of a replacement, or the zero value. The checks must not report a conflict with it.
	var replaced api.Ref

	switch {
	case prior == nil:
		replaced = readObjectRef(ctx, req.Private)
	case isRenamed:
		// This fails if the old object has deletion protection. deleted is also nil if the object is gone, cannot be
		// read, or belongs to another resource by now.
		deleted := planDeletion(ctx, r, prior, isRenamed, &resp.Diagnostics)
		if !deleted.IsNil() {
			replaced = r.getRef(deleted.GetMeta())
			warnOfRouteGap(previous, o, &resp.Diagnostics)

			if err := deleted.GetMeta().CheckSpecIsKnown(); err != nil {
				r.addError(&resp.Diagnostics, "Cannot replace "+r.formatObject(deleted.GetMeta()), err)
			}
		}

		if resp.Diagnostics.HasError() {
			return
		}
	}

	isChanged := prior == nil || !resp.Plan.Raw.Equal(req.State.Raw)

	r.checkContentSizes(c, isChanged, &resp.Diagnostics)

	if !isChanged {
		// A known problem of the object is shown only in a plan without changes, because a change may correct it.
		if problem, ok := r.cluster.problems.Load(r.getRef(o.GetMeta())); ok {
			problem.(*failure).addWarning(&resp.Diagnostics)
		}

		// Record that this object stays, with no update (nil). Changes of other resources in this plan that would break
		// it are then reported, whether Terraform plans them before or after this one.
		r.cluster.noteKept(ctx, r.getRef(o.GetMeta()), nil, &resp.Diagnostics)

		return
	}

	// The remaining checks ask the cluster. There is no client while the provider's configuration has unknown values.
	if !r.cluster.hasClient() {
		return
	}

	// A create that recovers an object of a lost Terraform state only adds it to this state, so it needs no checks.
	if r.planRecovery(ctx, c, &resp.Diagnostics) {
		return
	}

	switch {
	case prior == nil:
		// If the name is unknown until apply, planCreate assumes that it stays the same, and checks replaced.
		planCreate(ctx, r, o, plan, replaced, dec.Unknown, &resp.Diagnostics)
		r.checkReplacedImage(ctx, c, replaced, &resp.Diagnostics)

		if app, isApp := any(o).(*api.App); isApp {
			r.cluster.checkCreatedApp(ctx, createdApp{App: app, plan: plan}, replaced, &resp.Diagnostics)
		}

		if replaced == r.getRef(o.GetMeta()) {
			r.checkReplacementEffects(ctx, replaced, &resp.Diagnostics)
		}
	case isRenamed:
		// Check the new name in this first call, because Terraform drops the warnings of the second. planDeletion has
		// just checked the old object, so the Ref is empty: an unknown name is left to the second call.
		planCreate(ctx, r, o, plan, api.Ref{}, dec.Unknown, &resp.Diagnostics)
	default:
		planUpdate(ctx, r, c, &resp.Diagnostics)

		if r.checkUpdate != nil {
			r.checkUpdate(ctx, r, c, &resp.Diagnostics)
		}
	}

	// Ask the cluster for a dry run of the write, with the planned image digests and as if replaced were deleted.
	withDigests := r.withDigests(o, previous, plan, prior)
	preempts := withDigests.checkWrite(ctx, plan, prior, config, replaced, &resp.Diagnostics)

	// These checks assume that the prior state and the plan describe one object. A renamed resource gets them in the
	// second call, as a create.
	if !isRenamed {
		r.warnOfReverts(ctx, c, config, &resp.Diagnostics)
		r.checkWriteEffects(ctx, c, config, preempts, &resp.Diagnostics)
	}
}

// setNamespace sets the provider's namespace in a resource that has none.
func (r *kindResource[O]) setNamespace(plan, prior, config hcl.Attributes) {
	if !r.isNamespaced() || !config["namespace"].IsNull() {
		return
	}

	switch {
	case r.cluster.namespace != "":
		plan["namespace"] = hcl.NewString(r.cluster.namespace)
	case prior != nil:
		// The provider's namespace is known only during apply. An unknown value here would replace the object.
		plan["namespace"] = prior["namespace"]
	default:
		plan["namespace"] = hcl.UnknownString()
	}
}

// planComputed plans the id and the other computed attributes. It sets those that follow
// from the plan, keeps those that no change affects, and marks the others as unknown.
func (r *kindResource[O]) planComputed(c change[O]) {
	plan, prior := c.plan, c.prior
	o, previous := c.planned, c.previous

	meta := o.GetMeta()
	isNamespaceKnown := meta.Namespace != "" || !r.isNamespaced()
	if meta.Name != "" && isNamespaceKnown {
		plan["id"] = hcl.NewString(meta.FormatID())
	}

	// The claim is also stored in the object, where it identifies the resource that manages it. This keeps other
	// Terraform states from changing or deleting the object.
	plan["claim"] = planClaim(plan, prior)
	plan[clusterID] = r.cluster.planID(prior)

	if r.canResume() {
		// The attribute unfinished shows what has failed or not ended since the last apply. If the refresh has set it,
		// null makes the plan an update, whose apply retries or waits.
		switch isDeploy := prior[unfinished].Equal(deployUnfinished); {
		case isDeploy && (!hasSameSpec(o, previous) || len(c.unknown) > 0 || len(c.movedTags) > 0):
			plan[unfinished] = hcl.UnknownString() // the change may repair it
		case isDeploy, prior != nil && !plan.GetBool("wait", true):
			plan[unfinished] = prior[unfinished] // apply will not wait for it
		default:
			plan[unfinished] = hcl.NullString()
		}
	}

	isSameObject := prior != nil && previous.GetMeta().FormatID() == meta.FormatID()

	for name, attribute := range r.computed {
		if attribute.plan != nil {
			plan[name] = attribute.plan(c)
			continue
		}

		// The value has one of three sources. First, it may follow from the attributes in derivedFrom.
		switch value := attribute.value(o); {
		case !areKnown(plan, attribute.derivedFrom):
			plan[name] = hcl.UnknownString()
		case value != "":
			plan[name] = hcl.NewString(value)
		// Second, the attributes in absentBy may rule out a value, as with virtual_ip of a service without ports.
		case attribute.isAbsentFor(o) && areKnown(plan, attribute.absentBy):
			plan[name] = hcl.NewString("")
		// Unknown values decode as empty, so the attribute may only seem to be absent.
		case attribute.isAbsentFor(o):
			plan[name] = hcl.UnknownString()
		// Third, the cluster assigns it. Keep an earlier choice if it still holds. Otherwise it is known after apply.
		case isSameObject && !attribute.isAbsentFor(previous) && attribute.isKept(previous, plan, prior):
			plan[name] = prior[name]
		default:
			plan[name] = hcl.UnknownString()
		}
	}
}

// areKnown reports whether the plan has the whole values of the attributes with these names.
func areKnown(plan hcl.Attributes, names []string) bool {
	return !slices.ContainsFunc(names, func(name string) bool { return !plan[name].IsFullyKnown() })
}

func (a computedAttribute[O]) isAbsentFor(o O) bool { return a.isAbsent != nil && a.isAbsent(o) }

// isKept reports whether the cluster chose the value in the state, and no change in the plan affects it.
//
// previous has only what the user declared, so a value in it was not the cluster's choice. setBy names the attribute
// with which users choose the value, such as ip for virtual_ip. changesWith lists the attributes whose change may make
// the cluster choose again.
func (a computedAttribute[O]) isKept(previous O, plan, prior hcl.Attributes) bool {
	isChanged := func(name string) bool { return !plan[name].Equal(prior[name]) }
	mayBeSet := a.setBy != "" && !plan[a.setBy].IsKnown()

	return a.value(previous) == "" && !mayBeSet && !slices.ContainsFunc(a.changesWith, isChanged)
}
