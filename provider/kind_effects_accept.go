package provider

import (
	"context"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A change that breaks what its state does not manage fails, unless the user accepts that for the changed object. The
// user names the changed object, and not the broken ones: those may be hidden, and a team could add more of them to
// block its platform team for good. It is a variable, and not an attribute, so that it ends with the run.

// envAcceptEffects is the environment variable with the objects whose changes may break others, separated by commas,
// such as namespace/shop,service/shop/web.
const envAcceptEffects = "CLUSTERD_ACCEPT_EFFECTS"

// isAccepted reports whether the user has accepted what the change of an object breaks.
func (c *cluster) isAccepted(changed api.Ref) bool {
	return slices.Contains(c.accepted, changed.String())
}

// describeAcceptance returns the advice on how to accept the effects of changing some objects. The command keeps the
// objects that this run accepts, so that pasting one error after another ends with a plan that passes.
func (c *cluster) describeAcceptance(changed ...api.Ref) string {
	names := slices.Clone(c.accepted)
	for _, ref := range changed {
		names = append(names, ref.String())
	}

	slices.Sort(names)

	return "To accept that, repeat the command with this variable. A saved plan needs it for its apply, too:\n\n  " +
		envAcceptEffects + "=" + strings.Join(slices.Compact(names), ",") + " terraform apply"
}

// destroyKey marks, in Terraform's private data, a resource whose destroy was planned. Terraform plans a write again
// during apply, but not a deletion. A resource that is replaced under the same name has no mark: its object returns.
const destroyKey = "destroy"

// recheckDeletion adds an error if a planned destroy would by now break an object of another state. The plan may be a
// saved one, or may have been made while the cluster was unknown or did not answer.
func (r *kindResource[O]) recheckDeletion(
	ctx context.Context, m *api.Meta, private privateData, diags *diag.Diagnostics,
) {
	if !takeMark(ctx, private, destroyKey, diags) || r.cluster.isAccepted(r.getRef(m)) {
		return
	}

	stored, exists := findForPlan(ctx, r, r.getRef(m))
	if !exists || !r.findOwnership(m.Claim, stored.GetMeta()).canDelete() {
		return
	}

	p := r.proposeDeletion(stored.GetMeta())
	effects := r.cluster.computeEffects(ctx, p, nil, diags)

	// This apply may have yet to destroy or repair a remedy in its own state. An object of no state may have lost such
	// a remedy since the plan, like the volume of a stateful app that was destroyed first.
	mayBeOwn := func(remedy api.Remedy) bool {
		return remedy.ClaimedFrom == "" || r.cluster.isOfState(remedy.ClaimedFrom, p.claimedFrom)
	}
	effects.Items = slices.DeleteFunc(effects.Items, func(e api.Effect) bool {
		return !isCertain(e) || slices.ContainsFunc(e.Remedies, mayBeOwn)
	})

	r.cluster.reportEffects(p, effects, false, diags)
}
