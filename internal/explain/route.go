package explain

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// RouteState has what a route depends on.
type RouteState struct {
	Services    map[string]*api.Service // by name; nil if one does not exist
	Mirrors     []*api.Service          // that get copies of requests; nil if one does not exist
	Backends    map[string]Backend      // by name of the service
	Pods        []*api.Pod              // of the services without endpoints
	Protections Protections
	Edges       api.RouteEdges
	Nodes       []*api.Node
	Network     api.Network
	Revoked     error // why the namespace could not use the hosts again, or nil
	Now         time.Time
}

// Route explains whether a route answers. The first problem with the worst state sets the state and the summary (see
// addProblem). A healthy route can have causes that need attention, such as one of several edges that does not serve
// it.
func Route(r *api.Route, s RouteState, deps Dependencies) api.Explanation {
	x := explain(api.Routes.Ref(r.Meta.Namespace, r.Meta.Name), s.Pods, deps)
	addresses, arePrivate := describeAddresses(s, deps)

	x.Summary = "serves " + r.Effective.URL() + " at " + addresses + describeApps(s.Services)
	if by := r.Effective.DelegatedBy; by != "" {
		x.Summary += ", below the paths that namespace " + by + " delegates to it"
	}

	if c := r.Status.Certificate; c.IsIssued() {
		x.addToSummary("Its certificate (%s) %s", c.Issuer, describeValidity(c, s.Now, time.DateOnly))
	}

	if !api.IsRouteObserved(r) {
		x.State = api.StateProgressing
		x.Summary = "the leader has not processed the last change yet"
	} else if r.Status.Issuance != nil {
		// At AWS and Google Cloud, the public address is at a NAT, so the machine does not know it.
		if arePrivate {
			addresses = "the public address that leads to " + addresses
		}

		x.addIssuance(r.Status, addresses, s.Now)
	}

	x.addExpiry(r.Status.Certificate, s.Now)

	for _, problem := range s.Protections.FindProblems(r) {
		if problem.Reason == api.ReasonMissingSecret { // its name may be a value, see api.DescribeMissingSecret
			problem.Object = x.Object
		}

		x.addProblem(problem.state, problem.ObjectCause)
	}

	x.addEdges(s)
	x.addEdgesWithoutAgent(s)

	if sleeping := DescribeSleep(r, s.Services); sleeping != "" && x.State == api.StateHealthy {
		x.addToSummary("%s", human.Capitalize(sleeping))
	}

	for _, problem := range FindServiceProblems(r, s.Services) {
		state := api.StateWaiting
		isPodOfService := func(p *api.Pod) bool { return p.Spec.App == s.Services[problem.Object.Name].Spec.App }
		switch {
		case problem.Reason == api.ReasonPodsNotReady && slices.ContainsFunc(s.Pods, isPodOfService):
			state = api.StateProgressing // unless addPods finds a problem
		case problem.Reason == api.ReasonPaused:
			state = api.StateHealthy // as declared
		}

		x.addProblem(state, problem)
	}

	// Requests wake the sleeping apps behind these services. A service for forward auth may be in another namespace,
	// and must not be mistaken for the one with its name in s.Backends.
	for _, ref := range api.ListWokenServices(r) {
		if ref.Namespace == r.Meta.Namespace {
			x.addWakeProblems(s.Backends[ref.Name].App)
			x.addSharedFailure(s.Backends[ref.Name].App)
		}
	}

	x.addPods(s.Pods)

	for _, problem := range FindRuleProblems(r, s.Services) {
		x.addWarning(problem)
	}

	for _, name := range r.Effective.ServiceNames() {
		for _, problem := range FindBackendProblems(r, s.Services[name], s.Backends[name]) {
			// A missing port is left out, because the status of the service reports it for the running pods.
			if problem.Reason != api.ReasonPortMissing {
				x.addWarning(problem)
			}
		}
	}

	if s.Revoked != nil {
		const fix = "The route keeps serving. " +
			"Changes are refused until you remove the host, or the namespace may use it again."

		x.addProblem(api.StateHealthy, newCause(x.Object, api.ReasonHostRevoked, s.Revoked.Error(), fix))
	}

	for _, mirror := range s.Mirrors {
		if problem, exists := FindMirrorProblem(mirror); exists {
			x.addWarning(problem)
		}
	}

	pods := x.addFactsOfBackends(s)
	x.addFailingRoute(r)
	x.addChecked(pods)
	x.addLoggedError(pods)

	isPaused := func(c api.ObjectCause) bool { return c.Reason == api.ReasonPaused }
	if x.State == api.StateHealthy && slices.ContainsFunc(x.Causes, isPaused) {
		x.State = api.StatePaused
		x.Summary = "visitors of " + r.Effective.URL() + " get a page that says so"
	}

	return x.Explanation
}

// describeApps returns a clause that names the apps behind the services of a route, or "" if there are none.
func describeApps(services map[string]*api.Service) string {
	var apps []string

	for _, service := range services {
		if service != nil && service.Spec.App != "" {
			apps = append(apps, "app "+service.Spec.App)
		}
	}

	if len(apps) == 0 {
		return ""
	}

	slices.Sort(apps)

	return " from " + human.List(slices.Compact(apps), maxNamedObjects)
}

// addFailingRoute adds that a route keeps failing requests. That is the state only if no other fault explains it.
func (x *explanation) addFailingRoute(r *api.Route) {
	failure := r.Status.Failure
	if failure.Since.IsZero() {
		return
	}

	// A dependency that is down explains the failure better than a rollout that has preceded it.
	if failure.Generation > 0 {
		facts := listFacts(x.deps.listPods(r.Meta.Namespace, failure.App))
		if findStoppedDependency(r.Meta.Namespace, facts, indexStopped(x.deps.listServices())).service != "" {
			failure.Generation = 0
		}
	}

	logs := "clusterd logs route/" + r.Meta.Name

	switch {
	case x.deps.FailingPod != "":
		logs = "clusterd logs pod/" + x.deps.FailingPod
	case failure.App != "":
		logs = "clusterd logs app/" + failure.App
	}

	fix := "Look for the error in the logs: " + inNamespace(logs, r.Meta.Namespace) + " --tail 100"
	if failure.Generation > 0 {
		fix = "Restore the previous version: " + undoCommand(r) + "\n" + fix
	}

	c := newCause(r.Ref(), api.ReasonRequestsFailed,
		"route "+r.Meta.Name+" keeps failing requests: "+describeRouteFailure(failure), fix)
	c.Since = failure.Since

	if x.State == api.StateHealthy {
		x.addProblem(api.StateFailing, c)
	} else {
		x.addWarning(c)
	}
}

func describeRouteFailure(failure api.RouteFailure) string {
	if failure.Generation == 0 {
		return failure.Message
	}

	return fmt.Sprintf("%s. The failures began after the rollout of generation %d of app %s",
		failure.Message, failure.Generation, failure.App)
}

// undoCommand returns the command that undoes the rollout after which a route has begun to fail.
func undoCommand(r *api.Route) string {
	return inNamespace("clusterd rollout undo app/"+r.Status.Failure.App, r.Meta.Namespace)
}

func newCause(ref api.Ref, reason api.Reason, message, fix string) api.ObjectCause {
	return api.ObjectCause{Object: ref, Cause: api.Cause{Reason: reason, Message: message}, Fix: fix}
}

// addProblem adds a cause. If its state is the worst so far, it comes first and becomes the summary.
// A cause with StateHealthy is therefore only a warning.
func (x *explanation) addProblem(state string, c api.ObjectCause) {
	severity := []string{api.StateHealthy, api.StateProgressing, api.StateWaiting, api.StateFailing}
	at := len(x.Causes)
	if slices.Index(severity, state) > slices.Index(severity, x.State) {
		x.State = state
		x.Summary = c.Message
		at = 0
	}

	x.Causes = slices.Insert(x.Causes, at, c)
	x.Causes = x.Causes[:min(len(x.Causes), maxCauses)]
}

// describeAddresses returns the addresses to which the hosts of a route must resolve, and whether one of them
// is private.
func describeAddresses(s RouteState, deps Dependencies) (text string, arePrivate bool) {
	const maxListed = 5

	var addresses []string
	for _, external := range s.Network.Status.External.Addresses() {
		addresses = append(addresses, external.String())
	}

	if len(addresses) > 0 {
		return strings.Join(addresses, ", "), slices.ContainsFunc(addresses, isPrivate)
	}

	for _, name := range s.Edges.Serving[:min(len(s.Edges.Serving), maxListed)] {
		status := api.Deref(deps.Node(name)).Status
		addresses = append(addresses, cmp.Or(status.PublicAddress, status.Address, name))
	}

	if more := len(s.Edges.Serving) - maxListed; more > 0 {
		addresses = append(addresses, fmt.Sprintf("and %d more nodes", more))
	}

	// Compact is only cosmetic: it shortens the text if consecutive nodes have the same public address.
	addresses = slices.Compact(addresses)
	text = cmp.Or(strings.Join(addresses, ", "), "the addresses of the edge nodes")

	return text, slices.ContainsFunc(addresses, isPrivate)
}

func isPrivate(address string) bool {
	ip, _ := netip.ParseAddr(address) // the name of a node is not private
	return ip.IsPrivate()
}

// addIssuance adds why a route does not have the certificate that it needs.
func (x *explanation) addIssuance(status api.RouteStatus, addresses string, now time.Time) {
	state := api.StateFailing
	fix := ""
	target := addresses + ", or to a load balancer in front of the edge"
	switch status.Issuance.Reason {
	case api.ReasonIssuing, api.ReasonNoEdge: // addEdges has the current state of the edges
		state = api.StateProgressing
	case api.ReasonMissingSecret, api.ReasonCertificateInvalid:
		state = api.StateWaiting
		fix = "Put a valid certificate for all hosts into the key tls.crt of the secret, " +
			"and its private key into tls.key."
	case api.ReasonClusterPassive:
		state = api.StateWaiting
		fix = api.PassiveFix
	case api.ReasonNoACMEAccount:
		state = api.StateWaiting
		fix = `Set acme in clusterd_network, or set tls = { issuer = "cluster" }.`
	case api.ReasonHostUnresolved:
		fix = "Create a DNS record that points to " + target + "."
	case api.ReasonHostElsewhere:
		fix = "Point all A and AAAA records of the host to " + target + "."
	case api.ReasonChallengeRedirected:
		fix = "If a CDN or a load balancer is in front of the edge, let it forward /.well-known/acme-challenge/ and " +
			`accept any certificate of the edge (at Cloudflare: the mode "Full"), or add the domain to acme.dns in ` +
			"clusterd_network. Otherwise point all A and AAAA records of the host to " + addresses + "."
	case api.ReasonHostUnreachable:
		fix = "Open TCP port 80 in the firewall, and check that DNS points to " + target + "."
	case api.ReasonRateLimited:
		fix = "Wait, or bring a certificate with tls.secret."
	case api.ReasonACMEFailed:
		fix = "Check acme in clusterd_network, and that the servers can reach its directory."
	case api.ReasonNoDNSZone, api.ReasonDNSCredentialsInvalid: // the same apply may still provide them
		state = api.StateWaiting
		fix = dnsFixes[status.Issuance.Reason]
	default:
		fix = cmp.Or(dnsFixes[status.Issuance.Reason], refusalFixes[status.Issuance.Reason])
	}

	if at := status.Issuance.RetryAt; !at.IsZero() {
		fix += " The next attempt is at " + at.UTC().Format(time.RFC3339) + "."
		if r := status.Issuance.Reason; r != api.ReasonRateLimited && r != api.ReasonCertificatesReserved {
			fix += " To try now, apply again or run: " +
				inNamespace("clusterd route retry "+x.Object.Name, x.Object.Namespace)
		}
	}

	message := status.Issuance.Message
	if c := status.Certificate; c != nil {
		message = joinSentences(message, human.Capitalize(describeServed(c, now)))
	}

	x.addProblem(state, newCause(x.Object, status.Issuance.Reason, message, fix))
}

// addEdges adds the nodes that do not serve a route.
func (x *explanation) addEdges(s RouteState) {
	const maxListed = 3

	edges := s.Edges

	add := func(state string, problems []api.EdgeProblem) {
		for _, p := range problems[:min(len(problems), maxListed)] {
			message := "node " + p.Node + " does not serve the route: " + p.Message
			x.addProblem(state, newCause(api.Nodes.Ref("", p.Node), p.Reason, message, ""))
		}
	}

	switch {
	case len(edges.Serving)+len(edges.Pending) > 0:
		// One broken edge must not fail the apply of every route, so it is only a warning while others work.
		add(api.StateProgressing, edges.Pending)
		add(api.StateHealthy, edges.Failing)
	case len(edges.Failing) > 0:
		add(api.StateWaiting, edges.Failing)
	default:
		fix := "Start a node that is an edge."
		if advice := s.Network.Effective.ExplainNoEdge(s.Nodes); advice != "" {
			fix = "No node is an edge: " + advice + "."
		}

		x.addProblem(api.StateWaiting, newCause(x.Object, api.ReasonNoEdge, "no node serves routes", fix))
	}
}

// addEdgesWithoutAgent warns of edges that get no changes. No apply waits for them, but they keep serving.
func (x *explanation) addEdgesWithoutAgent(s RouteState) {
	const fix = "Repair its nodeagent or its connection to the servers, or keep clients away from the node. " +
		"Details: clusterd describe node "

	for _, n := range s.Nodes {
		if n.Status.Health.Verdict != api.VerdictAgentDown || !s.Network.Effective.IsEdge(n) {
			continue
		}

		name := n.Meta.Name
		message := "the agent of node " + name + " is down, so its edge may serve the route with previous " +
			"rules, users and pods"
		x.addWarning(newCause(api.Nodes.Ref("", name), api.ReasonEdgeUnreachable, message, fix+name))
	}
}

// FindRuleProblems returns the rules of a route that can serve no client.
func FindRuleProblems(r *api.Route, services map[string]*api.Service) (problems []api.ObjectCause) {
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
func FindMirrorProblem(mirror *api.Service) (problem api.ObjectCause, exists bool) {
	if mirror == nil || !mirror.Effective.IsHeadless() {
		return problem, false
	}

	message := "the mirror " + mirror.Meta.Name + " is only a DNS name for " + mirror.Effective.DescribeTarget() +
		", so it gets no requests"

	return newCause(mirror.Ref(), api.ReasonPortMissing, message, "Mirror to a service with app and ports."), true
}

// FindBackendProblems returns why the app of a service would not get the requests of a route, judged by their specs.
func FindBackendProblems(r *api.Route, service *api.Service, b Backend) (problems []api.ObjectCause) {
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
func FindServiceProblems(r *api.Route, services map[string]*api.Service) (problems []api.ObjectCause) {
	rules := r.Effective.Rules()
	for _, key := range slices.Sorted(maps.Keys(rules)) {
		weights := rules[key].Weights()
		for _, name := range slices.Sorted(maps.Keys(weights)) {
			ref := api.Services.Ref(r.Meta.Namespace, name)
			isReported := slices.ContainsFunc(problems, func(p api.ObjectCause) bool { return p.Object == ref })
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
func checkService(ref api.Ref, service *api.Service, rule api.RoutePath) api.ObjectCause {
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
		return api.ObjectCause{}
	case reason == api.ReasonPaused:
		return newCause(ref, reason, "namespace "+ref.Namespace+" is paused",
			"To resume it: "+api.ResumeCommand(ref.Namespace))
	case reason == api.ReasonPodsNotReady:
		return newCause(ref, reason, "service "+ref.Name+" has no ready pod", details)
	default:
		return newCause(ref, reason, "service "+ref.Name+" has no endpoints: "+status.Message, details)
	}
}
