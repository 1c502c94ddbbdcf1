package provider

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/blocked"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// The diagnostics of a planned write depend only on its resource and on the cluster. A provider
// cannot know the rest of the plan: each alias is another process, and Terraform plans in any order.
// So a rejection that another object can resolve is a warning. Its Blocker says what must change, and apply waits for
// that change.
// A new resource gets no warning about a missing object, because the same apply usually creates both.

// checkWrite asks the cluster what a planned write would do, and adds its errors and warnings at the
// attributes they are about. renamed is the object that apply deletes first, as in a rename, or the zero value.
// It returns whether the write would preempt other pods.
func (r *kindResource[O]) checkWrite(
	ctx context.Context, plan, prior, config hcl.Attributes, renamed api.Ref, diags *diag.Diagnostics,
) (preempts bool) {
	// readKnown replaces unknown values with placeholders. That cannot work for the namespace: permissions, quotas and
	// the objects that the resource names all depend on it.
	if r.isNamespaced() && !plan["namespace"].IsKnown() {
		return false
	}

	o, unknown, isUsable := r.readKnown(plan, prior, config)

	query := url.Values{}

	isRenamed := renamed.Name != "" && renamed != r.getRef(o.GetMeta())
	if renamed.Name != "" {
		query.Set("replaces", renamed.Name)
		query.Set("replaces_namespace", renamed.Namespace)
	}

	var p api.WritePlan

	err := r.cluster.callForPlan(ctx, func(ctx context.Context) (err error) {
		p, err = r.objects.Plan(ctx, o, query)
		return err
	})
	if api.Is(err, api.Denied) && len(unknown) > 0 {
		return false // the permissions that a role or token needs depend on its values
	}

	if err != nil {
		r.addPlanError(diags, err)
		return false
	}

	// With unknown values, an error counts only if they cannot have caused it. Validation compares the parts of an
	// attribute with each other, so the whole attribute must be known. In clusterd_network, it also compares the
	// attribute edge with addresses, and in clusterd_route, paths with defaults.
	for _, f := range p.Errors {
		at := r.toAttributePath(f.Path)

		hasKnownInputs := !unknown.includeAny([]string{getAttributeName(at), "addresses", "defaults"})

		switch {
		case f.Reason == api.ReasonLeavesData:
			// Other mounts do not matter. An unknown volume in a replacement cannot be checked later: apply deletes the
			// old app before it creates the new one.
			hasKnownInputs = !unknown.overlap(at) || (renamed.Name != "" && hasUnknownStorage(plan, f.Path))
		case f.Reason == api.ReasonInheritsData:
			// Apply plans the new app of a rename again after it has deleted the old one, and no longer names that.
			hasKnownInputs = !unknown.overlap(at) && plan["name"].IsKnown() && !r.cluster.hasDeletedApp.Load()
		case f.Unmounted == api.PostgresVolume && unknown.includeAny([]string{"env"}): // PGDATA may be in a mount
			hasKnownInputs = false
		case getAttributeName(at) == "mounts": // these decide whether pods share or leave a host directory
			hasKnownInputs = hasKnownInputs &&
				!unknown.includeAny([]string{"placement", "per_node", "stateful", "deletion_protection"})
		}

		if isUsable && hasKnownInputs {
			addAttributeError(hcl.AttributeError{Path: at, Message: f.Message, Reason: f.Reason}, diags)
		}
	}

	previous, _ := r.readObject(prior)

	for _, w := range p.Warnings {
		isAboutUnknown := w.Path != "" && unknown.overlap(r.toAttributePath(w.Path))
		if isAboutUnknown || unknown.includeAny(listInputs(w)) {
			continue // the real values may not cause this warning
		}

		if w.Reason == api.WarnUndoneImage {
			r.addUndoneImage(diags, w, o, previous)
			continue
		}

		// A renamed object is treated like a new one, because a module renames its secrets together with its app. The
		// exception is a missing object that blocks the write, such as a misspelt namespace: apply would delete the old
		// object, and fail to create the new one.
		isLikeNew := prior == nil || (isRenamed && w.Blocker == nil)

		mayBeInSameApply := w.Missing && isLikeNew
		if !mayBeInSameApply || r.isStrictError(w) {
			r.addPlanWarning(diags, w)
		}
	}

	// The provider plans the revision with its own defaults, whereas an app keeps those with which it was created.
	hidesRollout := p.Rolls != nil && plan[revisionAttribute].IsKnown() && len(unknown) == 0
	if hidesRollout && !hasSameTemplate(o, previous) {
		diags.AddWarning(
			human.Capitalize(r.formatObject(o.GetMeta()))+" gets new pods, although the plan shows no new revision",
			"The change declares or removes an attribute whose default differs between versions of clusterd.")
	}

	return api.Deref(p.Placement).Preempts > 0
}

// hasUnknownStorage reports whether the field is a mount of the main container whose storage is known only after apply.
func hasUnknownStorage(plan hcl.Attributes, field string) bool {
	for target, mount := range hcl.GetAttributes(plan["mounts"]) {
		isUnknown := func(name string) bool {
			value, isSet := hcl.GetAttributes(mount)[name]
			return isSet && !value.IsKnown()
		}

		if field == api.FieldPath("spec.mounts", target) {
			return !mount.IsKnown() || isUnknown("volume") || isUnknown("path") || isUnknown("host")
		}
	}

	return false
}

func hasSameTemplate(a, b api.Any) bool {
	return reflect.DeepEqual(getPodTemplate(a.GetSpec()), getPodTemplate(b.GetSpec()))
}

// warnOfMissingObjects names the secrets and other objects that a created object still lacks. Its plan has not warned
// of them, and nothing else would if no pod starts now, as with a cron job.
func (r *kindResource[O]) warnOfMissingObjects(ctx context.Context, o O, diags *diag.Diagnostics) {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()

	p, err := r.objects.Plan(ctx, o, nil)
	if err != nil {
		return // the object was created, which is what counts
	}

	for _, w := range p.Warnings {
		if w.Missing {
			r.addPlanWarning(diags, w)
		}
	}
}

// standIns are valid values for required attributes that are unknown.
var standIns = map[string]string{
	"name":    "known-after-apply",
	"app":     "known-after-apply",
	"service": "known-after-apply",
	"image":   api.UnknownImage,
	"size":    "1Gi",
}

// readKnown returns the object that a plan declares, as far as it is known. The cluster checks only
// valid objects, so readKnown leaves out the attributes that are invalid without the unknown values.
// isUsable is false if the object stays invalid even so. It is always true for a plan without unknown values.
func (r *kindResource[O]) readKnown(plan, prior, config hcl.Attributes) (o O, unknown unknownPaths, isUsable bool) {
	_, dec := r.readObject(plan)
	unknown = dec.Unknown

	known := maps.Clone(plan)
	for name, standIn := range standIns {
		if value, ok := plan[name]; ok && !value.IsKnown() {
			known[name] = hcl.NewString(standIn)
		}
	}

	// Otherwise one unknown mount, such as that of a secret, would hide all others from the checks of the app's data.
	if mounts := hcl.GetAttributes(plan["mounts"]); len(mounts) > 0 && !plan["mounts"].IsFullyKnown() {
		types := map[string]tftypes.Type{}
		values := map[string]tftypes.Value{}

		for target, mount := range mounts {
			if mount.IsFullyKnown() {
				types[target], values[target] = mount.Type(), mount
			} else {
				unknown = append(unknown, r.toAttributePath(api.FieldPath("spec.mounts", target)))
			}
		}

		known["mounts"] = tftypes.NewValue(tftypes.Object{AttributeTypes: types}, values)
	}

	for {
		o, _ = r.readObject(known)
		if r.writeOnly != nil {
			r.writeOnly.complete(o, plan, prior, config)
		}

		if len(unknown) == 0 {
			return o, nil, true
		}

		invalid, _ := errors.AsType[api.Errors](r.kind.Check(o))

		// Leaving out one attribute can make another one invalid, so repeat until nothing more is left out.
		before := len(known)

		for _, f := range invalid {
			// The name and namespace stay even if they are invalid, because the request needs them to name the object.
			if name := getAttributeName(r.toAttributePath(f.Path)); name != "name" && name != "namespace" {
				delete(known, name)
				unknown = append(unknown, path.Root(name))
			}
		}

		if len(known) == before {
			return o, unknown, len(invalid) == 0
		}
	}
}

// sizeAttributes determine the number and the size of the pods and volumes of an object.
var sizeAttributes = []string{
	"name", "replicas", "scale", "per_node", "stateful", "completions", "parallelism", "cpu", "memory", "limits",
	"sidecars", "init", "mounts", "update", "size", "devices",
}

// listInputs returns the attributes from which a warning follows, besides the one that it is about.
func listInputs(w api.PlanWarning) []string {
	switch api.Deref(w.Blocker).Reason {
	case api.BlockedQuota:
		return sizeAttributes
	case api.BlockedNetwork, api.BlockedExhausted:
		return []string{"http", "tls", "external_ip", "external_ipv6", "addresses"}
	}

	switch w.Reason {
	case api.WarnNoRoom, api.WarnNodesSkipped:
		return append([]string{"placement", "ports", "host_network"}, sizeAttributes...)
	case api.WarnOutage, api.WarnLostVolume, api.WarnSecondWriter:
		return sizeAttributes
	case api.WarnBelowUse:
		container, _, _ := strings.Cut(strings.TrimPrefix(w.Path, "spec."), ".") // sidecars, if it is about one
		return []string{"name", "cpu", "memory", "limits", "replicas", "scale", container}
	case api.WarnOtherData:
		return []string{"name", "mounts", "sidecars", "stateful"}
	case api.WarnNoMetric:
		return []string{"name", "ports", "sidecars"}
	case api.WarnNoRoute:
		return []string{"name", "scale"}
	case api.WarnMissingImage, api.WarnUnknownImage:
		return []string{"pull", "pull_secret"}
	}

	return nil
}

// isStrictError reports whether strict_plans makes a warning an error.
func (r *kindResource[O]) isStrictError(w api.PlanWarning) bool {
	return w.Reason == api.WarnRefusedNow && r.cluster.hasStrictPlans
}

// addPlanWarning adds a warning of the cluster. With strict_plans, a rejection is an error.
func (r *kindResource[O]) addPlanWarning(diags *diag.Diagnostics, w api.PlanWarning) {
	detail := toSentence(w.Message)
	isError := r.isStrictError(w)

	switch {
	case isError:
		detail += "\n\nThis is an error because the provider has strict_plans = true."
	case w.Blocker != nil:
		detail += "\n\nThe apply is rejected unless " + w.Blocker.String() + " first. " +
			"If this apply makes that change, this resource waits for it. " + orderAdvice
	case w.Reason == api.WarnNoRoute:
		detail += " " + noRouteAdvice
	case (w.Reason == api.WarnUnserved || w.Reason == api.WarnNoMetric) && w.Requires != api.Ref{}:
		// Requires is another object that must change. It is empty if the fault is in the resource itself.
		detail += " " + sameApplyAdvice
	case w.Reason == api.WarnMissingObject && !r.isNamespaced(): // it names the object as namespace/name
		detail += " If this configuration creates it, refer to its id, so that Terraform creates it first."
	case w.Reason == api.WarnMissingObject:
		detail += " If this configuration creates it, refer to " + api.ResourceType(w.Requires.Kind) +
			".NAME.name, so that Terraform creates it first."
	}

	var d diag.Diagnostic = diag.NewWarningDiagnostic(w.Summary, detail)
	if isError {
		d = diag.NewErrorDiagnostic(w.Summary, detail)
	}

	if w.Path != "" {
		d = diag.WithPath(toVisiblePath(r.toAttributePath(w.Path)), d)
	}

	diags.Append(d)
}

// dryRun validates a write without storing it. It returns the object that would be stored.
func (r *kindResource[O]) dryRun(ctx context.Context, o O) (stored O, err error) {
	err = r.cluster.callForPlan(ctx, func(ctx context.Context) (err error) {
		stored, err = r.objects.DryRun(ctx, o)
		return err
	})

	return stored, err
}

// addPlanError adds the error of a request during plan. Permanent rejections are errors. Everything
// else may change before apply, and is a warning.
func (r *kindResource[O]) addPlanError(diags *diag.Diagnostics, err error) {
	e, ok := errors.AsType[*api.Error](err)
	switch {
	case errors.Is(err, context.Canceled):
	case !ok || e.Code == api.Unready:
		diags.AddWarning("The cluster did not check this plan",
			toSentence(err.Error())+" The plan is still valid, but apply needs the cluster.")
	case e.Blocker == nil && isPermanentRejection(e.Code):
		r.addError(diags, "The cluster rejected this", err)
	default:
		for _, w := range e.Warnings() {
			r.addPlanWarning(diags, w)
		}
	}
}

// isPermanentRejection reports whether the cluster would reject a write in the same way during apply.
func isPermanentRejection(code api.Code) bool {
	return slices.Contains([]api.Code{api.Invalid, api.Denied, api.Unauthenticated, api.BadRequest, api.TooLarge}, code)
}

const (
	orderAdvice     = "To make Terraform apply that change first, add a reference or depends_on."
	sameApplyAdvice = "If this apply makes that change, there is nothing to do."
	noRouteAdvice   = "If this apply creates the route, there is nothing to do."
)

// addBlockedError adds the error of an apply that has waited in vain for another object.
func (r *kindResource[O]) addBlockedError(diags *diag.Diagnostics, summary string, err *blocked.Error) {
	advice := fmt.Sprintf("The apply cannot continue until %s, and has waited %s for that. ",
		err.Blocker, err.Waited.Round(time.Second))

	switch {
	case err.IsFinal:
		advice = fmt.Sprintf("The apply cannot continue until %s. This configuration declares %s, "+
			"so correct that resource or this one.", err.Blocker, err.Blocker.Object)
	case err.Blocker.Reason == api.BlockedTaken:
		advice += "To swap a host, port or address between two objects, apply twice. " +
			"First remove the value from one object, or give that object a spare one. Then set the final values."
	default:
		advice += "If this configuration makes that change, apply again. " + orderAdvice +
			" If that change needs more time, increase dependency_timeout of the provider."
	}

	// A blocked.Error always wraps the cluster's rejection.
	rejection, _ := errors.AsType[*api.Error](err)
	for _, w := range rejection.Warnings() {
		detail := toSentence(w.Message) + "\n\n" + advice
		if w.Path == "" {
			diags.AddError(summary, detail)
		} else {
			diags.AddAttributeError(toVisiblePath(r.toAttributePath(w.Path)), summary, detail)
		}
	}
}
