package explain

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// RouteGuards has what the logins and the delegations of a route depend on.
type RouteGuards struct {
	Trust        []api.TrustProblem
	AuthServices map[api.Ref]*api.Service // nil if one does not exist
	Routes       []*api.Route             // of all namespaces; only needed with delegation
}

// GuardProblem is why a route refuses requests that it should serve.
type GuardProblem struct {
	api.ObjectCause
	At string // field of the route

	state string // of a route with this problem
}

// FindProblems returns the problems of the users, certificate authorities, auth services and delegations of a
// route. They name only what the route itself names, so callers need no permission for other objects.
func (g RouteGuards) FindProblems(r *api.Route) (problems []GuardProblem) {
	for _, p := range g.Trust {
		problems = append(problems, newGuardProblem(p.At, newCause(p.Source, p.Reason, p.Message, p.Fix)))
	}

	auths := r.Effective.ListForwardAuth()
	for _, at := range slices.Sorted(maps.Keys(auths)) {
		problem := g.checkAuthService(r.Meta.Namespace, at, auths[at])

		isReported := slices.ContainsFunc(problems, func(p GuardProblem) bool { return p.Message == problem.Message })
		if problem.Reason != "" && !isReported {
			problems = append(problems, problem)
		}

		if key := findSignInLoop(r.Effective, auths[at]); key != "" {
			message := fmt.Sprintf("sign_in leads to the rule %q, which requires the same login", key)
			fix := "Add a rule for the paths of the login page with auth = { none = true }."
			problems = append(
				problems,
				newGuardWarning(at+".sign_in", newCause(r.Ref(), api.ReasonRedirectLoop, message, fix)),
			)
		}
	}

	return slices.Concat(problems, g.checkDelegates(r), g.checkDelegator(r))
}

func newGuardProblem(at string, cause api.ObjectCause) GuardProblem {
	return GuardProblem{ObjectCause: cause, At: at, state: api.StateWaiting}
}

// newGuardWarning returns a problem for which an apply does not wait.
func newGuardWarning(at string, cause api.ObjectCause) GuardProblem {
	return GuardProblem{ObjectCause: cause, At: at, state: api.StateHealthy}
}

// checkAuthService returns why the edges cannot ask the service of forward auth, or the zero value.
func (g RouteGuards) checkAuthService(namespace, at string, auth api.RouteAuth) GuardProblem {
	ref := auth.ServiceRef(namespace)
	service := g.AuthServices[ref]

	describe := func(reason api.Reason, problem, fix string) GuardProblem {
		message := "the auth service " + auth.Service + " " + problem + ", so the route refuses requests"
		return newGuardProblem(at+".service", newCause(ref, reason, message, fix))
	}

	switch {
	case service == nil:
		return describe(api.ReasonServiceMissing, "does not exist", "Create it.")
	case !api.IsAuthFor(service, namespace):
		return describe(api.ReasonAuthForbidden, "does not permit namespace "+namespace,
			fmt.Sprintf("Its team must add %q to auth_for of the service.", namespace))
	}

	if _, err := auth.SelectPort(service.Effective); err != nil {
		return newGuardProblem(
			at+".port",
			newCause(ref, api.ReasonPortMissing, "the auth service "+auth.Service+" "+err.Error(), ""),
		)
	}

	if service.Status.Endpoints > 0 || service.Status.Reason == api.ReasonSleeping {
		return GuardProblem{}
	}

	problem := describe(api.ReasonPodsNotReady, "has no ready pod",
		"Details: "+inNamespace("clusterd why service/"+ref.Name, ref.Namespace))
	if reason := service.Status.Reason; reason == "" || reason == api.ReasonPodsNotReady {
		problem.state = api.StateProgressing
	}

	return problem
}

// findSignInLoop returns the key of the rule that would send the visitors of a login page to that page, or "".
func findSignInLoop(spec api.RouteSpec, auth api.RouteAuth) string {
	page, err := url.Parse(auth.SignIn)
	if err != nil || auth.SignIn == "" || (page.IsAbs() && !slices.Contains(spec.Hosts, page.Host)) {
		return ""
	}

	rules := spec.Rules()
	for _, key := range api.RankRules(rules) {
		rule := rules[key]
		if !rule.CompileMatcher().Matches(page.Path) {
			continue
		}

		if rule.When == nil && api.Deref(rule.Auth).SignIn == auth.SignIn {
			return key
		}

		break
	}

	return ""
}

// checkDelegates returns the rules with delegate whose namespace has no route.
func (g RouteGuards) checkDelegates(r *api.Route) (problems []GuardProblem) {
	for _, key := range slices.Sorted(maps.Keys(r.Effective.Paths)) {
		namespace := r.Effective.Paths[key].Delegate
		isDelegate := func(other *api.Route) bool {
			return other.Meta.Namespace == namespace && listDelegatedPaths(r, other) != nil
		}

		if namespace != "" && !slices.ContainsFunc(g.Routes, isDelegate) {
			message := fmt.Sprintf(
				"namespace %s has no route for the rule %q, whose requests get the status 404",
				namespace,
				key,
			)
			fix := fmt.Sprintf(
				"Its team must create a route with the same hosts, and delegated_by = %q.",
				r.Meta.Namespace,
			)
			problems = append(problems, newGuardWarning(api.FieldPath("paths", key)+".delegate",
				newCause(r.Ref(), api.ReasonDelegateMissing, message, fix)))
		}
	}

	return problems
}

// checkDelegator returns why a delegated route, or one of its rules, gets no requests.
func (g RouteGuards) checkDelegator(r *api.Route) (problems []GuardProblem) {
	by := r.Effective.DelegatedBy
	if by == "" {
		return nil
	}

	var prefixes []string
	for _, owner := range g.Routes {
		prefixes = append(prefixes, listDelegatedPaths(owner, r)...)
	}

	if len(prefixes) == 0 {
		message := fmt.Sprintf(
			"no route of namespace %s delegates a path of these hosts to namespace %s",
			by,
			r.Meta.Namespace,
		)
		fix := fmt.Sprintf(
			"Its team must add a rule with delegate = %q. To claim the hosts instead, replace this route "+
				"by one without delegated_by.",
			r.Meta.Namespace,
		)

		return []GuardProblem{newGuardProblem("hosts", newCause(r.Ref(), api.ReasonNotDelegated, message, fix))}
	}

	for _, key := range slices.Sorted(maps.Keys(r.Effective.Paths)) {
		canMatch := func(prefix string) bool { return r.Effective.Paths[key].CanMatchBelow(prefix) }
		if !slices.ContainsFunc(prefixes, canMatch) {
			message := fmt.Sprintf(
				"the rule %q gets no requests, because only %s is delegated",
				key,
				strings.Join(prefixes, ", "),
			)
			fix := "Rules match the whole path, including the delegated prefix."
			problems = append(problems, newGuardWarning(api.FieldPath("paths", key),
				newCause(r.Ref(), api.ReasonNotDelegated, message, fix)))
		}
	}

	return problems
}

// listDelegatedPaths returns the prefixes that one route delegates to another.
func listDelegatedPaths(from, to *api.Route) (prefixes []string) {
	if to.Effective.DelegatedBy != from.Meta.Namespace {
		return nil
	}

	for _, host := range to.Effective.Hosts {
		prefixes = append(prefixes, from.Effective.ListDelegatedPaths(to.Meta.Namespace, host)...)
	}

	slices.Sort(prefixes)

	return slices.Compact(prefixes)
}
