// Package domains takes the claims of hosts that edges report for routes with on_demand (decision 133).
package domains

import (
	"net/http"
	"reflect"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/events"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const maxClaimSize = 4 << 10

// Handler serves the claims.
type Handler struct {
	Cache     *state.Cache
	Admission *admission.Admission
	Events    *events.Recorder
}

// Routes returns the route that accepts claims.
func (h *Handler) Routes() []httpapi.Route {
	return []httpapi.Route{{
		Pattern:    "POST /v1/namespaces/{namespace}/routes/{name}/domains",
		Internal:   true,
		Kind:       state.Routes,
		Permission: api.VerbStatus,
		Serve:      h.serveClaim,
		Summary:    "Report that the app of a route has claimed a host. Only nodes that serve routes may do so",
		In:         reflect.TypeFor[api.DomainClaim](),
		Status:     http.StatusNoContent,
	}}
}

// serveClaim answers POST …/routes/{name}/domains.
func (h *Handler) serveClaim(w http.ResponseWriter, r *httpapi.Request) error {
	_, snap, err := r.FindLatest(h.Cache)
	if err != nil {
		return err
	}

	if err := auth.AuthorizeEdge(r.By.Identity, snap, "claim domains"); err != nil {
		return err
	}

	claim, err := httpapi.DecodeBody[api.DomainClaim](w, r, maxClaimSize, httpapi.CheckerFor(r.By))
	if err != nil {
		return err
	}

	if err := api.CheckDomainHost(claim.Host); err != nil {
		return state.InvalidField(api.Ref{}, "host", "%v", err)
	}

	_, err = h.Admission.Commit(r.Context(), r.By, func(t *admission.Txn) error {
		return admission.ClaimDomain(t, r.Ref(), claim.Host)
	})

	// The visitor sees only a failed handshake, so the team must learn the reason. Events are bounded in number and
	// rate, and unlike a status they go to no node.
	if api.Is(err, api.Conflict) {
		h.Events.Record(r.Ref(), api.Event{Warning: true, Reason: api.ReasonRefused, Message: err.Error()})
	}

	if err != nil {
		return err
	}

	w.WriteHeader(http.StatusNoContent)

	return nil
}
