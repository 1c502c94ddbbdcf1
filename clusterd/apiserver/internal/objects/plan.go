package objects

import (
	"cmp"
	"context"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// servePlan handles POST …/{name}/plan. It returns what a write of the object in the body would do,
// and does not write it.
func (h *Handler) servePlan(w http.ResponseWriter, r *httpapi.Request) error {
	if err := auth.Authorize(r.By, r.Action(api.VerbPlan, nil)); err != nil {
		return err
	}

	// The key is not needed. The call answers an impossible name in the path with "not found".
	if _, err := r.Key(); err != nil {
		return err
	}

	raw, err := httpapi.ReadBody(w, r, api.MaxRequest)
	if err != nil {
		return err
	}

	p, revision, err := h.planWrite(r, raw)
	if err != nil {
		return err
	}

	httpapi.Respond(w, http.StatusOK, revision, state.Marshal(p.WritePlan))

	return nil
}

// planWrite runs the write of raw as a dry run on the latest state, and predicts the placement of its
// pods. With ?only_images=true it only resolves the tags of images. ?replaces names an object that is deleted first,
// as in a rename.
func (h *Handler) planWrite(r *httpapi.Request, raw []byte) (p admission.Plan, revision int64, err error) {
	in, err := admission.ParseSpec(r.Kind, r.PathValue("namespace"), r.PathValue("name"), raw)
	if err != nil {
		return h.planInvalid(r, err)
	}

	if err := parseDigests(r, in); err != nil {
		return p, 0, err
	}

	if r.Flag("only_images") {
		revision, err = h.Admission.DryRun(r.Context(), r.By, func(t *admission.Txn) (err error) {
			p.Images, err = admission.LookUpDigests(t, in)
			return err
		})

		return p, revision, err
	}

	p, revision, err = h.Admission.PlanWrite(r.Context(), r.By, in, admission.PlanOptions{
		Planner: h.Planner,
		Rehearse: func(ctx context.Context, snap *state.Snapshot, app api.Ref, at *api.PlanPlacement) error {
			release, err := h.awaitDryRun(r)
			if err != nil {
				return err
			}
			defer release()

			return h.Effects.Rehearse(ctx, snap, app, at)
		},
		ResolveTrust: h.ResolveTrust,
		WarnBelowUse: h.WarnBelowUse,
		Replaces:     r.Kind.Ref(r.URL.Query().Get("replaces_namespace"), r.URL.Query().Get("replaces")),
	})

	// A write that would be rejected may have no revision, but its plan is still a successful response.
	return p, cmp.Or(revision, h.Cache.Revision()), err
}

// planInvalid returns the plan of a body that admission cannot check: why it is not valid, and
// whether its namespace is missing.
func (h *Handler) planInvalid(r *httpapi.Request, invalid error) (p admission.Plan, revision int64, err error) {
	if err := p.AddRejection(invalid); err != nil {
		return p, 0, err
	}

	snap, err := r.Latest(h.Cache)
	if err != nil {
		return p, 0, err
	}

	// Missing always returns an error. That error has a blocker only if the namespace does not exist.
	if missing := snap.Missing(r.Ref()); api.BlockerOf(missing) != nil {
		err = p.AddRejection(missing)
	}

	return p, snap.Revision, err
}
