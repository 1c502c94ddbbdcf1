package objects

import (
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// observeProtections collects what the logins and the delegations of a route depend on.
func (h *Handler) observeProtections(
	snap *state.Snapshot,
	route *api.Route,
) (protections explain.Protections, err error) {
	_, protections.Trust, err = h.ResolveTrust(snap.Get, route)
	if err != nil {
		return protections, err
	}

	protections.AuthServices = map[api.Ref]*api.Service{}
	for _, auth := range route.Effective.ListForwardAuth() {
		ref := auth.ServiceRef(route.Meta.Namespace)

		protections.AuthServices[ref], err = state.View[*api.Service](
			snap.Get(state.Services.Key(ref.Namespace, ref.Name)),
		)
		if err != nil {
			return protections, err
		}
	}

	if route.Effective.HasDelegation() {
		protections.Routes, err = state.ViewAll(snap, api.Routes)
	}

	return protections, err
}

// planProtections warns of the rules of a route that would bypass a protection, and of what its protections lack.
func (h *Handler) planProtections(snap *state.Snapshot, o *state.Object, p *writePlan) error {
	route, err := state.View[*api.Route](o)
	if err != nil {
		return err
	}

	p.Warnings = append(p.Warnings, route.Spec.WarnBypasses()...)

	if hasUnusedVerify(route.Effective) {
		p.warn(api.PlanWarning{
			Reason:  api.WarnUnprotected,
			Path:    "spec.defaults.verify",
			Summary: "The route verifies no certificate",
			Message: `No rule uses TLS, so requests would reach the pods unencrypted. Set protocol = "https", ` +
				"or remove verify.",
		})
	}

	protections, err := h.observeProtections(snap, route)
	if err != nil {
		return err
	}

	for _, problem := range protections.FindProblems(route) {
		if problem.Reason == api.ReasonPodsNotReady {
			continue // the app reports its pods
		}

		w := api.PlanWarning{
			Reason:  api.WarnUnserved,
			Path:    "spec." + problem.At,
			Summary: "The route would not serve some requests",
			Message: problem.Message + ". " + problem.Fix,
		}
		if problem.Ref != route.Ref() {
			w.Requires = problem.Ref
		}

		p.warn(w)
	}

	return nil
}

// hasUnusedVerify reports whether the defaults of a route have verify, although none of its rules uses TLS.
func hasUnusedVerify(spec api.RouteSpec) bool {
	if api.Deref(spec.Defaults).Verify == nil {
		return false
	}

	for _, rule := range spec.Rules() {
		if rule.Protocol == api.ProtocolHTTPS || strings.HasPrefix(rule.URL, "https:") {
			return false
		}
	}

	return true
}
