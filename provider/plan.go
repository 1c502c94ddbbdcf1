package provider

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/planned"
)

// ModifyPlan satisfies resource.ResourceWithModifyPlan. It sets computed attributes and
// checks the planned change with the cluster. Terraform calls it again during apply, and
// then requires the same result for everything that was known.
func (r *kindResource[O]) ModifyPlan(
	ctx context.Context, req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse,
) {
	plan := hcl.GetAttributes(req.Plan.Raw)
	prior := hcl.GetAttributes(req.State.Raw)
	config := hcl.GetAttributes(req.Config.Raw)

	if r.cluster == nil {
		return
	}

	if plan == nil {
		was, _ := r.readObject(prior)
		r.cluster.changes.RecordDelete(r.getRef(was.GetMeta()))
		planDestroy(ctx, r, prior, &resp.Diagnostics)

		return
	}

	r.setNamespace(plan, prior, config)

	if prior != nil {
		hcl.KeepEquivalentQuantities(r.getSpecType(), plan, prior)
	}

	if r.writeOnly != nil {
		r.writeOnly.plan(ctx, r, plan, prior, config, &resp.Diagnostics)
	}

	o, dec := r.readObject(plan)
	r.planComputed(plan, prior, o)

	resp.Plan.Raw = tftypes.NewValue(resp.Plan.Raw.Type(), map[string]tftypes.Value(plan))
	if prior != nil && r.isNamespaced() && !plan["namespace"].Equal(prior["namespace"]) {
		resp.RequiresReplace = append(resp.RequiresReplace, path.Root("namespace"))
	}

	was, _ := r.readObject(prior)
	if prior != nil && formatID(was.GetMeta()) != formatID(o.GetMeta()) { // the object is replaced
		if isProtected(r.kind, was) && !isUnprotected(ctx, r, was.GetMeta()) {
			addProtected(r, was.GetMeta(), true, &resp.Diagnostics)
			return
		}

		r.cluster.changes.RecordDelete(r.getRef(was.GetMeta()))
		claim, _ := prior.GetString("claim")
		was.GetMeta().Claim = api.Claim(claim)
		checkContained(ctx, r, was.GetMeta(), &resp.Diagnostics)
	}

	unchanged := prior != nil && resp.Plan.Raw.Equal(req.State.Raw)
	if f, ok := r.cluster.problems.Load(r.getRef(o.GetMeta())); ok && unchanged {
		f.(*failure).addWarning(&resp.Diagnostics) // a change may correct it, so only without changes
	}

	if r.cluster.client == nil || unchanged {
		return
	}

	if spec, ok := o.GetSpec().(*api.NamespaceSpec); ok {
		r.cluster.recordNamespace(ctx, o.GetMeta().Name, *spec, prior == nil)
	}

	r.cluster.changes.RecordWrite(r.getRef(o.GetMeta()))

	if prior == nil {
		known := recordCreate(ctx, r, o, dec.Unknown)
		switch {
		case known.protected && !plan.GetBool("adopt", false) && !isUnprotected(ctx, r, o.GetMeta()):
			addProtected(r, o.GetMeta(), true, &resp.Diagnostics)
			return
		case known.destroyed:
			checkRename(ctx, r, o.GetMeta(), &resp.Diagnostics)
		}
	}

	checkPlannedWrite(ctx, r, o, dec.Unknown, &resp.Diagnostics)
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
		plan["namespace"] = prior["namespace"]
	default:
		plan["namespace"] = tftypes.NewValue(tftypes.String, tftypes.UnknownValue)
	}
}

// planComputed plans the id and the other computed attributes. It sets those that follow
// from the plan, keeps those that no change affects, and marks the others as unknown.
func (r *kindResource[O]) planComputed(plan, prior hcl.Attributes, o O) {
	if o.GetMeta().Name != "" && (o.GetMeta().Namespace != "" || !r.isNamespaced()) {
		plan["id"] = hcl.NewString(formatID(o.GetMeta()))
	}

	plan["claim"] = planClaim(prior)
	if r.canResume() {
		plan[unfinished] = tftypes.NewValue(tftypes.String, nil)
		if prior != nil && !plan.GetBool("wait", true) {
			plan[unfinished] = prior[unfinished] // apply will not wait for it
		}
	}

	was, _ := r.readObject(prior)
	isChanged := func(name string) bool { return !plan[name].Equal(prior[name]) }
	for name, f := range r.computed {
		now := f.value(o)
		switch {
		case slices.ContainsFunc(f.derivedFrom, func(from string) bool { return !plan[from].IsFullyKnown() }):
			plan[name] = tftypes.NewValue(tftypes.String, tftypes.UnknownValue)
		case now != "":
			plan[name] = hcl.NewString(now)
		case prior != nil && !slices.ContainsFunc(f.changesWith, isChanged) &&
			formatID(was.GetMeta()) == formatID(o.GetMeta()) && f.value(was) == "" &&
			(f.setBy == "" || plan[f.setBy].IsKnown()):
			plan[name] = prior[name]
		default:
			plan[name] = tftypes.NewValue(tftypes.String, tftypes.UnknownValue)
		}
	}
}

// checkPlannedWrite checks a planned write with the cluster. Rejections are errors only if
// no other change in the plan can resolve them.
func checkPlannedWrite[O api.Any](
	ctx context.Context,
	r *kindResource[O],
	o O,
	unknown []path.Path,
	diags *diag.Diagnostics,
) {
	var in *namespaceUsage
	if r.isNamespaced() && o.GetMeta().Namespace != "" {
		err := r.cluster.callForPlan(ctx, func(ctx context.Context) (err error) {
			in, err = r.cluster.findNamespace(ctx, o.GetMeta().Namespace)
			return err
		})
		switch {
		case err != nil:
			r.addPlanError(diags, err)
			return
		case in == nil:
			diags.AddAttributeWarning(path.Root("namespace"), "Namespace "+o.GetMeta().Namespace+" does not exist yet",
				"Apply fails unless the namespace is created first. If this configuration creates it, refer to it: namespace = clusterd_namespace."+
					o.GetMeta().Namespace+
					".name. This plan was not checked against the namespace's quota, defaults and permissions.")

			return
		}
	}

	rejected := false
	var found diag.Diagnostics
	switch {
	case in != nil && in.planned: // the cluster cannot check objects in a namespace that does not exist
	case len(unknown) > 0:
	case r.hasWritePlan:
		rejected = requestWritePlan(ctx, r, o, &found)
	default:
		switch _, err := r.dryRun(ctx, o); {
		case planned.IsNetworkRejection(err): // no change of the namespace resolves it
			if !r.cluster.changes.AwaitNetworkChange(ctx, r.kind.Name) {
				rejected = r.addPlanError(diags, err)
			}
		case err != nil:
			rejected = r.addPlanError(&found, err)
		}
	}

	if in != nil && found.HasError() && r.cluster.changes.AwaitNamespace(ctx, o.GetMeta().Namespace) {
		addUnorderedNamespace(o.GetMeta().Namespace, found.Errors(), diags)
		return
	}

	diags.Append(found...)

	if in != nil && !rejected {
		checkQuota(ctx, r, in, o, unknown, diags)
	}
}

// addUnorderedNamespace warns that the cluster rejected a write because of a namespace that the
// plan changes, perhaps later. With a reference, Terraform changes the namespace first.
func addUnorderedNamespace(name string, rejections diag.Diagnostics, diags *diag.Diagnostics) {
	for _, d := range rejections {
		diags.AddAttributeWarning(path.Root("namespace"), "Apply may do this before it changes namespace "+name,
			d.Detail()+
				"\n\nThis plan also changes the namespace. Refer to it, so that it is changed first: namespace = clusterd_namespace."+
				name+".name.")
	}
}

// requestWritePlan asks the cluster what a write would do, and adds its errors and warnings
// at the attributes they are about. It reports whether the cluster would reject the write.
func requestWritePlan[O api.Any](
	ctx context.Context, r *kindResource[O], o O, diags *diag.Diagnostics,
) (rejected bool) {
	var p api.WritePlan

	err := r.cluster.callForPlan(ctx, func(ctx context.Context) (err error) {
		p, err = r.objects.Plan(ctx, o, nil)
		return err
	})
	if err != nil {
		return r.addPlanError(diags, err)
	}

	if len(p.Errors) > 0 {
		ref := r.getRef(o.GetMeta())
		rejected = r.addPlanError(diags, &api.Error{
			Code:    api.Invalid,
			Message: "is not valid",
			Ref:     &ref,
			Fields:  p.Errors,
		})
	}

	for _, w := range p.Warnings {
		if r.cluster.changes.AwaitWarningResolved(ctx, w) {
			continue
		}

		switch w.Reason {
		case api.WarnRefusedNow:
			rejected = true
			w.Summary = rejectedNow
		case api.WarnMissingObject:
			w.Message += " If this configuration creates it, refer to it here, so that it is created first: clusterd_" +
				strings.ToLower(w.Requires.Kind) + ".NAME.name."
		}

		if w.Path == "" {
			diags.AddWarning(w.Summary, toSentence(w.Message))
		} else {
			diags.AddAttributeWarning(toVisiblePath(r.toAttributePath(w.Path)), w.Summary, toSentence(w.Message))
		}
	}

	return rejected
}

// dryRun validates a write without storing it. It returns the object that would be stored.
func (r *kindResource[O]) dryRun(ctx context.Context, o O) (stored O, err error) {
	err = r.cluster.callForPlan(ctx, func(ctx context.Context) (err error) {
		stored, err = r.objects.DryRun(ctx, o)
		return err
	})

	return stored, err
}

// rejectedNow is the summary of rejections that other changes may resolve before apply.
const rejectedNow = "The cluster would currently reject this"

// addPlanError adds an error that the cluster returned during plan. Permanent rejections
// are errors. Everything else may change before apply, and is a warning. addPlanError reports
// whether the cluster rejected the write.
func (r *kindResource[O]) addPlanError(diags *diag.Diagnostics, err error) (rejected bool) {
	e, ok := errors.AsType[*api.Error](err)
	switch {
	case errors.Is(err, context.Canceled):
		return false
	case ok && e.Code == api.Unready:
		diags.AddWarning("The cluster did not check this plan",
			toSentence(err.Error())+" The plan is still valid, but apply needs the cluster.")

		return false
	case ok &&
		(e.Code == api.Invalid || e.Code == api.Denied || e.Code == api.Unauthenticated || e.Code == api.BadRequest):
		r.addError(diags, "The cluster rejected this", err)
	case ok && len(e.Fields) > 0:
		for _, f := range e.Fields {
			diags.AddAttributeWarning(toVisiblePath(r.toAttributePath(f.Path)), rejectedNow, toSentence(e.At(f)))
		}
	default:
		diags.AddWarning(rejectedNow, toSentence(err.Error()))
	}

	return true
}
