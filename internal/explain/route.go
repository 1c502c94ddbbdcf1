package explain

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// diagnoseRoute finds out whether a route answers. A healthy route can have notices, such as one of several edges that
// does not serve it.
func (d *diagnosis) diagnoseRoute(r *api.Route) {
	c := d.cluster
	addresses, arePrivate := c.describeAddresses()

	services := map[string]*api.Service{} // nil for those that do not exist
	for _, name := range r.Effective.ServiceNames() {
		services[name] = find(c, api.Services, r.Meta.Namespace, name)
	}

	d.summary = "serves " + r.Effective.URL() + " at " + addresses + describeApps(services)
	if by := r.Effective.DelegatedBy; by != "" {
		d.summary += ", below the paths that namespace " + by + " delegates to it"
	}

	if served := r.Status.Certificate; served.IsIssued() {
		d.addToSummary("Its certificate (%s) %s", served.Issuer, describeValidity(served, c.Now, time.DateOnly))
	}

	if sleeping := DescribeSleep(r, services); sleeping != "" {
		d.addToSummary("%s", human.Capitalize(sleeping))
	}

	if !api.IsRouteObserved(r) {
		d.activity = api.ObjectState{State: api.StateProgressing}
		d.isBusy = true
		d.summary = "the leader has not processed the last change yet"
	}

	// At AWS and Google Cloud, the public address is at a NAT, so the machine does not know it.
	if arePrivate {
		addresses = "the public address that leads to " + addresses
	}

	d.addCertificate(r, addresses)
	d.addEdges()
	d.assessRoute(r, services)

	if d.activity.State == api.StatePaused && len(d.problems) == 0 {
		d.setActivity(api.StatePaused, "", "visitors of "+r.Effective.URL()+" get a page that says so")
	}

	if c.inquiry != nil { // a report lists no warnings
		d.addRouteWarnings(r, services)
	}
}

// assessRoute adds why a route does not serve its requests. It has one problem for that, and the first of these wins:
// its own declaration, the requests that fail, and a backend that is down, whose problem covers the route.
func (d *diagnosis) assessRoute(r *api.Route, services map[string]*api.Service) {
	fault := d.addProtections(r)

	for _, problem := range FindServiceProblems(r, services) {
		severity := api.StateWaiting

		switch problem.Reason {
		case api.ReasonPaused:
			severity = api.StatePaused
		case api.ReasonPodsNotReady:
			if len(d.cluster.diagnose(services[problem.Object.Name]).pods) > 0 {
				severity = api.StateProgressing // unless a pod has a worse cause
			}

		case api.ReasonNoReplicas, api.ReasonDeleting: // as declared
		default:
			fault = cmp.Or(fault, problem.Reason)
		}

		d.add(severity, problem)
	}

	problem := d.addServices(r, services)

	failures := d.cluster.listFailedRequests(r)
	for _, f := range failures {
		d.add(api.StateFailing, f)
	}

	own := api.Finding{Reason: api.ReasonRouteFailing, RootCause: fault, Message: "cannot serve as declared"}

	switch {
	case fault != "":
		d.addMainProblem(own)
	case len(failures) > 0:
		own.RootCause, own.Since, own.Message = api.ReasonRequestsFailed, failures[0].Since, "keeps failing requests"
		d.addMainProblem(own)
		d.nameFailingApps(&d.problems[len(d.problems)-1], failures)
	case problem.Reason != "":
		d.addMainProblem(problem)
	}
}

// addProtections adds why the logins and delegations of a route refuse requests. It returns the first problem of its
// users and certificate authorities, or "".
func (d *diagnosis) addProtections(r *api.Route) (fault api.Reason) {
	c := d.cluster
	if c.ReadProtections == nil {
		return ""
	}

	// A report reads the status, because decrypting the secrets of all routes would be slow.
	trust := api.Deref(c.inquiry).Trust
	if st := r.Status.Trust; c.inquiry == nil && st.Reason != "" {
		trust = []api.TrustProblem{{Reason: st.Reason, Message: st.Message, Source: d.object}}
	}

	for _, problem := range c.ReadProtections(r, trust).FindProblems(r) {
		if problem.Reason == api.ReasonMissingSecret { // its name may be a value, see api.DescribeMissingSecret
			problem.Object = d.object
		}

		d.add(problem.Severity, problem.Finding)
	}

	if len(trust) == 0 {
		return ""
	}

	return trust[0].Reason
}

// addServices adds the findings of the apps behind a route, as its services have rated them. If a service fails, it
// returns the problem that this is for the route.
func (d *diagnosis) addServices(r *api.Route, services map[string]*api.Service) (problem api.Finding) {
	var causes []api.Finding

	for _, ref := range api.ListWokenServices(r) {
		// A service for forward auth may be in another namespace, and must not be mistaken for one with its name.
		if ref.Namespace != r.Meta.Namespace || services[ref.Name] == nil {
			continue
		}

		service := d.cluster.diagnose(services[ref.Name])
		d.pods = append(d.pods, service.pods...)

		// FindServiceProblems has those of the service itself that matter to a route.
		isOwn := func(f api.Finding) bool { return f.Object == ref }
		causes = append(causes, slices.DeleteFunc(slices.Clone(service.causes), isOwn)...)

		if service.main.Reason != "" && problem.Reason == "" {
			problem = api.Finding{
				Reason:    api.ReasonRouteFailing,
				Message:   "cannot serve, because service " + ref.Name + " refuses connections",
				CoveredBy: service.main.CoveredBy,
			}
		}
	}

	// Many pods must not displace the causes of the route itself, for which its apply waits.
	slices.SortStableFunc(causes, func(a, b api.Finding) int { return rank(b.Severity) - rank(a.Severity) })

	for _, f := range causes[:min(len(causes), maxCauses/2)] {
		d.include(f.Severity, f)
	}

	return problem
}

// addRouteWarnings adds the probable mistakes in a route and in what it leads to.
func (d *diagnosis) addRouteWarnings(r *api.Route, services map[string]*api.Service) {
	c := d.cluster

	d.addEdgesWithoutAgent()
	d.addWarnings(FindRuleProblems(r, services)...)

	for _, name := range r.Effective.ServiceNames() {
		if s := services[name]; s != nil {
			// A missing port is left out, because the status of the service reports it for the running pods.
			isOfPort := func(f api.Finding) bool { return f.Reason == api.ReasonPortMissing }
			d.addWarnings(slices.DeleteFunc(FindBackendProblems(r, s, c.findBackend(s)), isOfPort)...)
		}
	}

	if err := c.inquiry.Revoked; err != nil {
		const fix = "The route keeps serving. " +
			"Changes are refused until you remove the host, or the namespace may use it again."
		d.addWarnings(newCause(d.object, api.ReasonHostRevoked, err.Error(), fix))
	}

	for _, name := range r.Effective.MirrorNames() {
		if problem, exists := FindMirrorProblem(find(c, api.Services, r.Meta.Namespace, name)); exists {
			d.addWarnings(problem)
		}
	}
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

// describeAddresses returns the addresses to which the hosts of a route must resolve, and whether one of them
// is private.
func (c *Cluster) describeAddresses() (text string, arePrivate bool) {
	const maxListed = 5

	var addresses []string
	for _, external := range c.Network.Status.External.Addresses() {
		addresses = append(addresses, external.String())
	}

	if len(addresses) > 0 {
		return strings.Join(addresses, ", "), slices.ContainsFunc(addresses, isPrivate)
	}

	serving := api.Deref(c.inquiry).Edges.Serving
	for _, name := range serving[:min(len(serving), maxListed)] {
		status := api.Deref(c.readNode(name).node).Status
		addresses = append(addresses, cmp.Or(status.PublicAddress, status.Address, name))
	}

	if more := len(serving) - maxListed; more > 0 {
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

// addEdges adds the nodes that do not serve a route.
func (d *diagnosis) addEdges() {
	const maxListed = 3

	c := d.cluster
	edges := api.Deref(c.inquiry).Edges
	add := func(severity string, problems []api.EdgeProblem) {
		for _, p := range problems[:min(len(problems), maxListed)] {
			message := "node " + p.Node + " does not serve the route: " + p.Message
			d.add(severity, newCause(api.Nodes.Ref("", p.Node), p.Reason, message, ""))
		}
	}

	switch {
	case len(edges.Serving)+len(edges.Pending) > 0:
		// One broken edge must not fail the apply of every route, so it is only a warning while others work.
		add(api.StateProgressing, edges.Pending)
		add(api.SeverityNotice, edges.Failing)
	case len(edges.Failing) > 0:
		add(api.StateWaiting, edges.Failing)
	case c.readMachines().noEdge != "":
		fix := "No node is an edge: " + c.readMachines().noEdge + "."
		d.add(api.StateWaiting, newCause(d.object, api.ReasonNoEdge, "no node serves routes", fix))

		problem := api.Finding{
			Reason:    api.ReasonEdgeDown,
			Message:   "is not served, because no node is an edge: ask an admin of the cluster",
			CoveredBy: api.FindingID{Object: api.NetworkRef, Reason: api.ReasonEdgeDown},
		}
		d.addProblemOf(problem, func(f api.Finding) bool { return f.Reason == api.ReasonNoEdge })
	case c.inquiry != nil:
		const fix = "Start a node that is an edge."
		d.add(api.StateWaiting, newCause(d.object, api.ReasonNoEdge, "no node serves routes", fix))
	}
}

// addEdgesWithoutAgent warns of edges that get no changes. No apply waits for them, but they keep serving.
func (d *diagnosis) addEdgesWithoutAgent() {
	const fix = "Repair its nodeagent or its connection to the servers, or keep clients away from the node. " +
		"Details: clusterd describe node "

	for _, n := range list(d.cluster, api.Nodes, "") {
		if n.Status.Health.Verdict != api.VerdictAgentDown || !d.cluster.Network.Effective.IsEdge(n) {
			continue
		}

		name := n.Meta.Name
		message := "the agent of node " + name + " is down, so its edge may serve the route with previous " +
			"rules, users and pods"
		d.addWarnings(newCause(api.Nodes.Ref("", name), api.ReasonEdgeUnreachable, message, fix+name))
	}
}
