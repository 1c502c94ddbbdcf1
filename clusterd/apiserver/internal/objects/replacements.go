package objects

import (
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A Terraform plan that replaces a resource leaves a note beside its object. With it, the create of the new resource
// can take the object over before the previous one is destroyed (decision 4).

// serveNoteReplacement handles POST of an object's replacements. A note lets an apply take the object
// over, so the permission to plan is not enough.
func (h *Handler) serveNoteReplacement(w http.ResponseWriter, r *httpapi.Request) error {
	if err := auth.Authorize(r.By, r.Action(api.VerbWrite, nil)); err != nil {
		return err
	}

	key, err := r.Key()
	if err != nil {
		return err
	}

	note, err := httpapi.DecodeBody[api.Replacement](w, r, admission.MaxReplacementSize, httpapi.CheckerFor(r.By))
	if err != nil {
		return err
	}

	_, err = h.Admission.Commit(r.Context(), r.By, func(t *admission.Txn) error {
		o := t.Read(key)
		if o == nil {
			return t.Missing(r.Ref())
		}

		// The first check judged only the name. A user who may only manage previews (short-lived namespaces of CI
		// pipelines) must not write other namespaces, and only the object shows the difference.
		if err := auth.Authorize(t.By, r.Action(api.VerbWrite, o)); err != nil {
			return err
		}

		return admission.NoteReplacement(t, o, note)
	})
	if err != nil {
		return err
	}

	w.WriteHeader(http.StatusNoContent)

	return nil
}

// serveReplacements handles GET of an object's replacements.
func (h *Handler) serveReplacements(w http.ResponseWriter, r *httpapi.Request) error {
	// Only plans and applies need the notes. Nodes, which read some objects, do not.
	for _, verb := range []api.Verb{api.VerbRead, api.VerbPlan} {
		if err := auth.Authorize(r.By, r.Action(verb, nil)); err != nil {
			return err
		}
	}

	o, snap, err := r.FindLatest(h.Cache)
	if err != nil {
		return err
	}

	if o == nil {
		return snap.Missing(r.Ref())
	}

	notes, err := admission.ListReplacements(snap.Get, r.Ref(), api.Now())
	if err != nil {
		return err
	}

	httpapi.Respond(w, http.StatusOK, snap.Revision, state.Marshal(api.Replacements{Items: notes}))

	return nil
}
