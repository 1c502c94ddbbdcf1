package objects

import (
	"cmp"
	"fmt"
	"net/http"
	"reflect"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/strictjson"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func (h *Handler) effectRoutes() []httpapi.Route {
	return []httpapi.Route{
		{
			Pattern:    "POST /v1/effects",
			Internal:   true,
			Permission: api.VerbPlan,
			Serve:      h.serveEffects,
			Summary: "Compute which other objects some changes of namespaces, nodes, services, configs, secrets " +
				"and volumes would break. Nothing is written",
			In:  reflect.TypeFor[api.Proposal](),
			Out: reflect.TypeFor[api.Effects](),
		},
	}
}

// serveEffects handles POST /v1/effects. The caller must be allowed to plan each change.
func (h *Handler) serveEffects(w http.ResponseWriter, r *httpapi.Request) error {
	if r.By.Role != state.RoleUser {
		return api.Errorf(api.Denied, "only users may ask for the effects of a change")
	}

	proposal, err := httpapi.DecodeBody[api.Proposal](w, r, api.MaxRequest, strictjson.Check)
	if err != nil {
		return err
	}

	if err := checkProposal(proposal); err != nil {
		return err
	}

	effects, revision, err := h.computeEffects(r, proposal)
	if err != nil {
		return err
	}

	httpapi.Respond(w, http.StatusOK, revision, state.Marshal(effects))

	return nil
}

// maxSmallProposal is the size in bytes up to which a proposal waits without a slot of flow control.
const maxSmallProposal = 64 << 10

// awaitDryRun waits for the turn of a request in EffectsQueue. Call release before the response is sent, because a
// client may read slowly.
func (h *Handler) awaitDryRun(r *httpapi.Request) (release func(), err error) {
	// The request returns its flow control slots, which other reads and writes need. One of large or unknown size (-1)
	// keeps them, which bounds the memory of the queue.
	if 0 <= r.ContentLength && r.ContentLength <= maxSmallProposal {
		r.ReleaseSlots()
	}

	return h.EffectsQueue.Acquire(r.Context(), r.By.Identity.String(), 1)
}

// computeEffects returns which other objects a proposal would break.
func (h *Handler) computeEffects(r *httpapi.Request, p api.Proposal) (effects api.Effects, revision int64, err error) {
	release, err := h.awaitDryRun(r)
	if err != nil {
		return effects, 0, err
	}
	defer release()

	snap, err := r.Latest(h.Cache)
	if err != nil {
		return effects, 0, err
	}

	// Given has other changes of the same Terraform plan. They count as already made, so their effects are not reported.
	given := h.Admission.BeginProposal(snap, r.By)
	if err := stageProposed(given, "given", p.Given); err != nil {
		return effects, 0, err
	}

	changed := h.Admission.BeginProposal(given.Result(), r.By)
	if err := stageProposed(changed, "changes", p.Changes); err != nil {
		return effects, 0, err
	}

	effects, err = h.Effects.Compute(r.Context(), given, changed)
	if err != nil {
		return effects, 0, fmt.Errorf("compute effects: %w", err)
	}

	return effects, snap.Revision, nil
}

// checkProposal bounds the cost of a proposal. No quota applies to it, so a team could otherwise make up a thousand
// large apps, and have them checked. The errors have an empty Ref, because they are about the request, not an object.
func checkProposal(p api.Proposal) error {
	if n := len(p.Changes); n == 0 || n > api.MaxProposedChanges {
		return state.InvalidField(api.Ref{}, "changes", "must have 1 to %d entries, got %d", api.MaxProposedChanges, n)
	}

	others := slices.DeleteFunc(slices.Clone(p.Given), func(c api.ProposedChange) bool {
		return findKind(c) == api.Nodes.Name || findKind(c) == api.NodePools.Name
	})
	if len(others) > 1 || len(p.Given) > api.MaxProposedChanges {
		const limits = "must have at most %d entries, and at most 1 that is no node or pool, got %d and %d"

		return state.InvalidField(api.Ref{}, "given", limits, api.MaxProposedChanges, len(p.Given), len(others))
	}

	for i, change := range p.Changes {
		switch kind := findKind(change); {
		case len(p.Changes) > 1 && kind != api.Nodes.Name:
			return state.InvalidField(api.Ref{}, fmt.Sprintf("changes[%d]", i),
				"must be a node, because only those can be judged together")
		case !api.CanBreakOthers(kind):
			return state.InvalidField(api.Ref{}, fmt.Sprintf("changes[%d]", i),
				"must be a namespace, network, node, node pool, app, service, config, secret or volume "+
					"with a valid name")
		}
	}

	return nil
}

// findKind returns the kind of a changed object, or "" if the change is invalid.
func findKind(change api.ProposedChange) string {
	_, ref, _ := parseRef(change.Put)
	return cmp.Or(change.Delete, &ref).Kind
}

// stageProposed authorizes and stages the changes in a field of a proposal.
func stageProposed(t *admission.Txn, field string, changes []api.ProposedChange) error {
	for i, change := range changes {
		if err := stageProposedChange(t, change); err != nil {
			return addErrorPath(fmt.Sprintf("%s[%d]", field, i), err)
		}
	}

	return nil
}

func stageProposedChange(t *admission.Txn, change api.ProposedChange) error {
	if (change.Put == nil) == (change.Delete == nil) {
		return api.Errorf(api.BadRequest, "must set exactly one of put and delete")
	}

	if change.Delete != nil {
		k, err := state.FindKind(change.Delete.Kind)
		if err != nil {
			return err
		}

		// ProposeDeletion authorizes the caller itself, because that needs the stored object.
		return admission.ProposeDeletion(t, k, *change.Delete)
	}

	k, ref, err := parseRef(change.Put)
	if err != nil {
		return err
	}

	if k.Info.Derived {
		return api.Errorf(api.BadRequest, "must be an object that users declare, got %s", ref)
	}

	action := auth.Action{Verb: api.VerbPlan, Kind: k, Namespace: ref.Namespace, Name: ref.Name}
	if err := auth.Authorize(t.By, action); err != nil {
		return err
	}

	in, err := admission.ParseSpec(k, ref.Namespace, ref.Name, change.Put)
	if err != nil {
		return err
	}

	_, _, err = admission.PutSpec(t, in, admission.Precondition{})

	return err
}
