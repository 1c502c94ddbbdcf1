package explain

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// This file has the checks of a route that need only its services. Plans and the route controller use them, too.

// FindRuleProblems returns the rules of a route that can serve no client.
func FindRuleProblems(r *api.Route, services map[string]*api.Service) (problems []api.Finding) {
	route := api.Routes.Ref(r.Meta.Namespace, r.Meta.Name)
	spec := r.Effective

	// Most routes need no matcher, and one with many redirects must not compile its patterns for each of them.
	matchers := map[string]func() api.PathMatcher{}
	for key, rule := range spec.Paths {
		matchers[key] = sync.OnceValue(rule.CompileMatcher)
	}

	rules := spec.Rules()
	for _, key := range slices.Sorted(maps.Keys(rules)) {
		if isRedirectLoop(spec, key, matchers) {
			problems = append(problems, newCause(route, api.ReasonRedirectLoop,
				fmt.Sprintf("the rule %q redirects to itself", key),
				"Limit it with exact = true or when.headers.Host. The redirect from HTTP to HTTPS needs no rule."))
		}

		if page := api.Deref(rules[key].Errors); page.Service != "" {
			ref := api.Services.Ref(route.Namespace, page.Service)
			rule := api.RoutePath{RouteSettings: api.RouteSettings{Port: page.Port}}

			if problem := checkService(ref, services[page.Service], rule); problem.Reason != "" {
				problems = append(problems, problem)
			}
		}
	}

	return problems
}

// FindMirrorProblem returns why a service cannot get copies of requests, if it is only a name. It may be nil.
func FindMirrorProblem(mirror *api.Service) (problem api.Finding, exists bool) {
	if mirror == nil || !mirror.Effective.IsHeadless() {
		return problem, false
	}

	message := "the mirror " + mirror.Meta.Name + " is only a DNS name for " + mirror.Effective.DescribeTarget() +
		", so it gets no requests"

	return newCause(mirror.Ref(), api.ReasonPortMissing, message, "Mirror to a service with app and ports."), true
}

// FindBackendProblems returns why the app of a service would not get the requests of a route, judged by their specs.
func FindBackendProblems(r *api.Route, service *api.Service, b Backend) (problems []api.Finding) {
	if service == nil || b.App == nil {
		return nil
	}

	ref := api.Services.Ref(r.Meta.Namespace, service.Meta.Name)

	rules := r.Effective.Rules()
	for _, key := range slices.Sorted(maps.Keys(rules)) {
		// FindServiceProblems reports a port that the service lacks. A rule with the weight 0 sends it no requests.
		port, err := rules[key].SelectPort(service.Effective)
		if err != nil || rules[key].Weights()[ref.Name] == 0 {
			continue
		}

		if _, err := service.Effective.TargetPort(port, b.App.Effective.AllPorts()); err != nil {
			message := fmt.Sprintf("port %s of service %s: app %s has %s", port, ref.Name, b.App.Meta.Name, err)
			problems = append(problems, newCause(ref, api.ReasonPortMissing, message, ""))
		} else if problem := checkPublicAccess(service, port, b); problem.Reason != "" {
			problems = append(problems, problem)
		}
	}

	return problems
}

// isRedirectLoop reports whether a rule matches the target of its redirect, and no other rule can
// take precedence there.
func isRedirectLoop(spec api.RouteSpec, key string, matchers map[string]func() api.PathMatcher) bool {
	rule := spec.Paths[key]
	to := rule.Redirect

	// Only a certain loop is reported. The next request may miss a condition or a pattern, or reach another server.
	if to == nil || rule.When != nil || rule.Pattern != "" || to.Port != nil {
		return false
	}

	if to.Host != "" && !slices.Contains(spec.Hosts, to.Host) {
		return false
	}

	target := cmp.Or(to.Path, to.Prefix, rule.Path)
	if !matchers[key]().Matches(target) {
		return false
	}

	for otherKey, other := range spec.Paths {
		// The longest prefix wins (see api.RankRules). Ties and patterns are not ranked here, and are assumed to win.
		canWin := other.Pattern != "" || len(other.Path) >= len(strings.TrimSuffix(rule.Path, "/"))
		if otherKey != key && canWin && matchers[otherKey]().Matches(target) {
			return false
		}
	}

	return true
}

// FindServiceProblems returns why services of a route cannot answer, at most once for each.
// Services with the weight 0 get no requests and are left out.
func FindServiceProblems(r *api.Route, services map[string]*api.Service) (problems []api.Finding) {
	rules := r.Effective.Rules()
	for _, key := range slices.Sorted(maps.Keys(rules)) {
		weights := rules[key].Weights()
		for _, name := range slices.Sorted(maps.Keys(weights)) {
			ref := api.Services.Ref(r.Meta.Namespace, name)
			isReported := slices.ContainsFunc(problems, func(p api.Finding) bool { return p.Object == ref })
			if weights[name] == 0 || isReported {
				continue
			}

			if problem := checkService(ref, services[name], rules[key]); problem.Reason != "" {
				problems = append(problems, problem)
			}
		}
	}

	return problems
}

// DescribeSleep returns the first app behind a route that sleeps, as a sentence. It is "" if there is none.
func DescribeSleep(r *api.Route, services map[string]*api.Service) string {
	for _, ref := range api.ListWokenServices(r) {
		// A service for forward auth may be in another namespace, while services has only those of the route's own.
		s := services[ref.Name]
		if s != nil && ref.Namespace == r.Meta.Namespace && s.Status.Reason == api.ReasonSleeping {
			return "app " + s.Spec.App + " is sleeping until the next request"
		}
	}

	return ""
}

// checkService returns why a service cannot answer the requests of a rule, or the zero value.
func checkService(ref api.Ref, service *api.Service, rule api.RoutePath) api.Finding {
	if service == nil {
		const fix = "Create it. If the same configuration does, refer to it, so that it is created first: " +
			"clusterd_service.NAME.name"

		return newCause(ref, api.ReasonServiceMissing, "service "+ref.Name+" does not exist", fix)
	}

	if _, err := rule.SelectPort(service.Effective); err != nil {
		return newCause(ref, api.ReasonPortMissing, fmt.Sprintf("service %s %s", ref.Name, err), "")
	}

	status := service.Status
	details := "Details: " + whyCommand(ref)
	reason := cmp.Or(status.Reason, api.ReasonPodsNotReady)

	switch {
	// A sleeping app needs no endpoints, because the next request wakes it.
	case status.Endpoints > 0, reason == api.ReasonSleeping:
		return api.Finding{}
	case reason == api.ReasonPaused:
		return newCause(ref, reason, "namespace "+ref.Namespace+" is paused",
			"To resume it: "+api.ResumeCommand(ref.Namespace))
	case reason == api.ReasonPodsNotReady:
		return newCause(ref, reason, "service "+ref.Name+" has no ready pod", details)
	default:
		return newCause(ref, reason, "service "+ref.Name+" has no endpoints: "+status.Message, details)
	}
}
