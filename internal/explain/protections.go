package explain

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// With forward auth, the edges (the proxies on the nodes) ask an auth service whether to let a request pass. With
// delegation, the route that owns a host hands some of its paths to a route of another namespace. The owner names that
// namespace in delegate, and the other route names the owner's in delegated_by.

// Protections has what the logins and the delegations of a route depend on.
type Protections struct {
	Trust        []api.TrustProblem
	AuthServices map[api.Ref]*api.Service // nil if one does not exist
	Routes       []*api.Route             // of all namespaces; only needed with delegation
}

// RouteProblem is why a route refuses requests that it should serve.
type RouteProblem struct {
	api.Finding
	At string // field of the route
}

// FindProblems returns the problems of the users, certificate authorities, auth services and delegations of a
// route. They name only what the route itself names, so callers need no permission for other objects.
func (g Protections) FindProblems(r *api.Route) (problems []RouteProblem) {
	for _, p := range g.Trust {
		problems = append(problems, newRouteProblem(p.At, newCause(p.Source, p.Reason, p.Message, p.Fix)))
	}

	auths := r.Effective.ListForwardAuth()
	for _, at := range slices.Sorted(maps.Keys(auths)) {
		problem := g.checkAuthService(r.Meta.Namespace, at, auths[at])

		// Several rules may use the same auth service, whose problem is reported only once.
		isReported := slices.ContainsFunc(problems, func(p RouteProblem) bool { return p.Message == problem.Message })
		if problem.Reason != "" && !isReported {
			problems = append(problems, problem)
		}

		if key := findSignInLoop(r.Effective, auths[at]); key != "" {
			message := fmt.Sprintf("the page of sign_in has the rule %q, which requires the same login", key)
			fix := "Add a rule for the paths of the login page with auth = { none = true }."
			cause := newCause(r.Ref(), api.ReasonRedirectLoop, message, fix)
			problems = append(problems, newRouteWarning(at+".sign_in", cause))
		}
	}

	return slices.Concat(problems, g.checkDelegates(r), g.checkDelegator(r))
}

func newRouteProblem(at string, cause api.Finding) RouteProblem {
	cause.Severity = api.StateWaiting
	return RouteProblem{Finding: cause, At: at}
}

// newRouteWarning returns a problem for which an apply does not wait.
func newRouteWarning(at string, cause api.Finding) RouteProblem {
	cause.Severity = api.SeverityNotice
	return RouteProblem{Finding: cause, At: at}
}

// checkAuthService returns why the edges cannot ask the service of forward auth, or the zero value.
func (g Protections) checkAuthService(namespace, at string, auth api.RouteAuth) RouteProblem {
	ref := auth.ServiceRef(namespace)
	service := g.AuthServices[ref]

	describe := func(reason api.Reason, problem, fix string) RouteProblem {
		message := "the auth service " + auth.Service + " " + problem + ", so the route refuses requests"
		return newRouteProblem(at+".service", newCause(ref, reason, message, fix))
	}

	switch {
	case service == nil && ref.Namespace == namespace:
		return describe(api.ReasonServiceMissing, "does not exist", "Create it.")
	case service == nil || !api.IsAuthFor(service, namespace):
		// Both cases have one answer, so that a plan does not tell which services another team has.
		return describe(api.ReasonAccessDenied, "does not exist or does not permit namespace "+namespace,
			fmt.Sprintf("Check its name. Its team must have %q in auth_for of the service.", namespace))
	}

	if _, err := auth.SelectPort(service.Effective); err != nil {
		message := "the auth service " + auth.Service + " " + err.Error()
		return newRouteProblem(at+".port", newCause(ref, api.ReasonPortMissing, message, ""))
	}

	// A request wakes a sleeping app. A paused one is a problem only for the routes of other namespaces.
	isPaused := service.Status.Reason == api.ReasonPaused && ref.Namespace == namespace
	if service.Status.Endpoints > 0 || service.Status.Reason == api.ReasonSleeping || isPaused {
		return RouteProblem{}
	}

	problem := describe(api.ReasonPodsNotReady, "has no ready pod",
		"Details: "+inNamespace("clusterd why service/"+ref.Name, ref.Namespace))

	// Pods that are starting, or a status that has no reason yet, need only time. Other reasons, such as a missing app
	// or replicas = 0, wait for a user.
	if reason := service.Status.Reason; reason == "" || reason == api.ReasonPodsNotReady {
		problem.Severity = api.StateProgressing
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

		// Only the first match decides. If it has a condition, the loop is not certain.
		if rule.When == nil && api.Deref(rule.Auth).SignIn == auth.SignIn {
			return key
		}

		break
	}

	return ""
}

// checkDelegates returns the rules with delegate whose namespace has no route.
func (g Protections) checkDelegates(r *api.Route) (problems []RouteProblem) {
	for _, key := range slices.Sorted(maps.Keys(r.Effective.Paths)) {
		namespace := r.Effective.Paths[key].Delegate
		isDelegate := func(other *api.Route) bool {
			return other.Meta.Namespace == namespace && listDelegatedPaths(r, other) != nil
		}

		if namespace != "" && !slices.ContainsFunc(g.Routes, isDelegate) {
			message := fmt.Sprintf("namespace %s has no route for the rule %q, whose requests get the status 404",
				namespace, key)
			fix := fmt.Sprintf("Its team must create a route with the same hosts, and delegated_by = %q.",
				r.Meta.Namespace)
			problems = append(problems, newRouteWarning(api.FieldPath("paths", key)+".delegate",
				newCause(r.Ref(), api.ReasonDelegateMissing, message, fix)))
		}
	}

	return problems
}

// checkDelegator returns why a delegated route, or one of its rules, gets no requests.
func (g Protections) checkDelegator(r *api.Route) (problems []RouteProblem) {
	by := r.Effective.DelegatedBy
	if by == "" {
		return nil
	}

	var prefixes []string
	for _, owner := range g.Routes {
		prefixes = append(prefixes, listDelegatedPaths(owner, r)...)
	}

	if len(prefixes) == 0 {
		own := r.Meta.Namespace
		message := fmt.Sprintf("no route of namespace %s delegates a path of these hosts to namespace %s", by, own)
		fix := fmt.Sprintf("Its team must add a rule with delegate = %q. ", own) +
			"To own the hosts instead, replace this route by one without delegated_by."

		return []RouteProblem{newRouteProblem("hosts", newCause(r.Ref(), api.ReasonNotDelegated, message, fix))}
	}

	for _, key := range slices.Sorted(maps.Keys(r.Effective.Paths)) {
		if !slices.ContainsFunc(prefixes, r.Effective.Paths[key].CanMatchBelow) {
			delegated := strings.Join(prefixes, ", ")
			message := fmt.Sprintf("the rule %q gets no requests, because only %s is delegated", key, delegated)
			fix := "Rules match the whole path, including the delegated prefix."
			problems = append(problems, newRouteWarning(api.FieldPath("paths", key),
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
