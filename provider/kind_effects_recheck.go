package provider

import (
	"context"
	"slices"

	"github.com/hashicorp/terraform-plugin-framework/diag"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A plan goes on if the cluster does not report its effects. An apply does not, because unknown is not harmless.

// recheckTimeout is longer than planTimeout, so that a slow cluster delays an apply instead of failing it.
const recheckTimeout = 4 * planTimeout

// recheckWrite adds an error unless the write of an object is known to break nothing outside of this state. Terraform
// has just planned the write again in this process, so it needs a request only if that check has failed.
func (c *cluster) recheckWrite(ctx context.Context, ref api.Ref, diags *diag.Diagnostics) (ok bool) {
	if p, isUnchecked := c.unchecked.LoadAndDelete(ref); isUnchecked {
		c.recheck(ctx, p.(*proposal), diags)
	}

	return !diags.HasError()
}

// recheckDeletion is recheckWrite for a deletion, which Terraform does not plan again. Nor does it plan the deletion of
// a tainted resource at all.
func (r *kindResource[O]) recheckDeletion(ctx context.Context, m *api.Meta, diags *diag.Diagnostics) (ok bool) {
	if !api.CanBreakOthers(r.kind.Name) {
		return true
	}

	switch stored, err := r.objects.Get(ctx, m.Namespace, m.Name); {
	case api.Is(err, api.NotFound):
	case err != nil:
		addDeleteError(r, m, err, diags)
	case !stored.GetMeta().IsDeleting() && r.findOwnership(m.Claim, stored.GetMeta()).canDelete():
		r.cluster.recheck(ctx, r.proposeDeletion(stored.GetMeta()), diags)
	}

	return !diags.HasError()
}

func (c *cluster) recheck(ctx context.Context, p *proposal, diags *diag.Diagnostics) {
	if c.isAccepted(p.object) {
		return
	}

	// This avoids callForPlan, which repeats the error of an earlier request.
	ctx, cancel := context.WithTimeout(ctx, recheckTimeout)
	defer cancel()

	effects, err := c.requestEffects(ctx, p, nil)
	if err != nil {
		diags.AddError("The cluster did not check what this change breaks",
			p.subject+": "+err.Error()+". The change was not made, so apply again.\n\n"+
				"Without the check, it may break objects outside of this state. "+c.describeAcceptance(p.object))

		return
	}

	// An object of no state may have lost its remedy in this state since the plan, like the volume of a stateful app
	// that was destroyed first.
	if p.change.Delete != nil {
		effects.Items = slices.DeleteFunc(effects.Items, func(e api.Effect) bool {
			return slices.ContainsFunc(e.Remedies, func(r api.Remedy) bool { return r.ClaimedFrom == "" })
		})
	}

	c.reportHarmToOthers(p, effects, diags)
}
