package admission

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/hosts"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// RouteRules are the rules of routes.
var RouteRules = Rules{
	Admit: admitTyped(admitRoute),
	Plan:  planAll(planProtections, warnAboutEdges, planDomainsOfRoute),
}

// admitRoute checks that a route may use its hosts, external targets and certificate issuer, and reserves the hosts.
// The grants are allow.hosts of the namespaces. In a plan, PostponeBlocked records a rejection that the change of
// another object can resolve, and lets the remaining checks run.
func admitRoute(t *Txn, old *state.Object, route *api.Route) error {
	if err := checkProtections(old, route); err != nil {
		return err
	}

	if err := hosts.SetDelegator(t.Txn, old, route); err != nil {
		return err
	}

	grants := hosts.ReadStagedGrants(t.Txn, route.Meta.Namespace, route.Spec.Hosts...)

	if err := t.PostponeBlocked(hosts.CheckRoute(grants, route)); err != nil {
		return err
	}

	if err := t.PostponeBlocked(hosts.CheckOnDemand(t.Txn, grants, old, route)); err != nil {
		return err
	}

	if err := t.PostponeBlocked(checkRoutePolicy(t, route)); err != nil {
		return err
	}

	if err := t.PostponeBlocked(hosts.CheckIssuer(t.Txn, route)); err != nil {
		return err
	}

	return hosts.Reserve(t.Txn, grants, old, route)
}

// checkProtections refuses a write that would make a declared protection ineffective. These checks are not part of the
// validation, because terraform destroy validates, and must be able to delete a stored route with such a fault.
func checkProtections(old *state.Object, route *api.Route) error {
	previous := state.View[*api.Route](old)

	var errs api.Errors
	errs.Add("spec", route.Spec.CheckAddressLists())

	if hasUnusedVerify(route.Effective) && !hasUnusedVerify(api.Deref(previous).Effective) {
		errs.Addf("spec.defaults.verify", "has no effect, because no rule uses TLS, so requests would reach the pods "+
			`unencrypted: set protocol = "https", or remove verify`)
	}

	if errs != nil {
		return state.Invalid(route.Ref(), errs)
	}

	return nil
}

// TrustResolver returns the users and certificate authorities of a route, and their problems.
type TrustResolver func(get func(key string) *state.Object, route *api.Route) (api.Trust, []api.TrustProblem, error)

// ObserveProtections collects what the logins and the delegations of a route depend on.
// With a delegation, the route that owns a host lets another route serve a part of it.
func ObserveProtections(snap *state.Snapshot, route *api.Route, trust []api.TrustProblem) explain.Protections {
	protections := explain.Protections{Trust: trust, AuthServices: map[api.Ref]*api.Service{}}

	for _, auth := range route.Effective.ListForwardAuth() {
		ref := auth.ServiceRef(route.Meta.Namespace)

		protections.AuthServices[ref] = state.View[*api.Service](
			snap.Get(state.Services.Key(ref.Namespace, ref.Name)),
		)
	}

	if route.Effective.HasDelegation() {
		protections.Routes = state.Search(snap, api.Routes, state.Overlapping(route.Spec.Hosts...)...)
	}

	return protections
}

// planProtections warns of what the protections of a route lack.
func planProtections(_ context.Context, run *DryRun, p *Plan) error {
	route := state.View[*api.Route](run.Next)

	_, trust, err := run.ResolveTrust(run.Base.Get, route)
	if err != nil {
		return err
	}

	for _, problem := range ObserveProtections(run.Base, route, trust).FindProblems(route) {
		if problem.Reason == api.ReasonPodsNotReady {
			continue // the app reports its pods
		}

		// Missing says that the cause is an absent object, which the same Terraform plan may create. markMissing
		// usually sets it, but cannot look up the other route of a delegation, whose name is unknown.
		lacksOwner := problem.Reason == api.ReasonNotDelegated && problem.At == "hosts"

		w := api.PlanWarning{
			Reason:  api.WarnUnserved,
			Path:    "spec." + problem.At,
			Summary: "The route would not serve some requests",
			Message: problem.Message + ". " + problem.Fix,
			Missing: lacksOwner || problem.Reason == api.ReasonDelegateMissing,
		}

		// Requires names another object that must be created or changed first, so it cannot be the route itself.
		if problem.Object != route.Ref() {
			w.Requires = problem.Object
		}

		p.Warn(w)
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

// checkRoutePolicy refuses targets outside the cluster that the namespace does not allow.
func checkRoutePolicy(t *Txn, route *api.Route) error {
	c := NewPolicyCheck(t, route.Meta.Namespace)

	for _, key := range slices.Sorted(maps.Keys(route.Spec.Paths)) {
		// The spec has been validated, so this fails only for a rule without a url.
		if target, err := api.ParseTargetURL(route.Spec.Paths[key].URL); err == nil {
			host := target.Hostname()
			c.Require(
				api.FieldPath("paths", key)+".url",
				allowsURLHost(c.Allow, host),
				"routing to the external host "+host,
				fmt.Sprintf("urls = [%q]", host),
			)
		}
	}

	return c.Err(route.Ref())
}

// allowsURLHost reports whether the url of a rule may have a host name or address.
func allowsURLHost(a api.Allow, host string) bool {
	address, _ := netip.ParseAddr(host)

	return slices.ContainsFunc(a.URLs, func(entry string) bool {
		if !address.IsValid() {
			return api.MatchesHost(entry, host)
		}

		network, _ := api.ParseAddressOrNetwork(entry) // a name contains no address

		return network.Contains(address)
	})
}
