package explain

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
)

// Backend is the app of a service with its namespace, which has the default access rules. Either
// is nil if it is not known.
type Backend struct {
	App       *api.App
	Namespace *api.Namespace
}

// parseFrom returns the list access.from that applies to the app, or nil.
func (b Backend) parseFrom() *netpolicy.List {
	// Pods with host_network cannot have access rules, and the namespace's defaults do not apply to them.
	if b.App == nil || b.App.Spec.UsesHostNetwork() {
		return nil
	}

	ref := api.Apps.Ref(b.App.Meta.Namespace, b.App.Meta.Name)
	namespace := api.Deref(b.Namespace).Effective
	bound := netpolicy.BoundOf(namespace)

	return cmp.Or(
		netpolicy.From.ParseWithin(ref, b.App.Spec.Access, bound),
		netpolicy.From.ParseWithin(netpolicy.NamespaceOf(ref), netpolicy.DefaultsOf(namespace), bound),
	)
}

// FindAccessProblems returns the access rules that contradict the ports of a service.
func FindAccessProblems(s *api.Service, b Backend) (problems []api.Finding) {
	for _, name := range slices.Sorted(maps.Keys(s.Effective.Ports)) {
		check := checkInternalAccess
		if s.Effective.Ports[name].NodePort != nil || len(s.Effective.ExternalAddresses()) > 0 {
			check = checkPublicAccess
		}

		if problem := check(s, name, b); problem.Reason != "" {
			problems = append(problems, problem)
		}
	}

	return problems
}

// checkInternalAccess returns a cause if access.from names the port of a service instead of that of its pods,
// or the zero value.
func checkInternalAccess(s *api.Service, portName string, b Backend) api.Finding {
	from := b.parseFrom()
	if from == nil || from.Owner.Kind != api.Apps.Name { // the ports in a default may be those of other apps
		return api.Finding{}
	}

	target, ok := netpolicy.FindTarget(s.Effective, portName, b.App.Effective.PodTemplate)
	if !ok {
		return api.Finding{}
	}

	port := s.Effective.Ports[portName].Port
	virtual := api.PeerPort{Number: uint16(port), IsUDP: target.IsUDP}
	podPorts := slices.Collect(maps.Values(b.App.Effective.AllPorts()))

	// If the pods have a port with the same number, the rule may really mean that one.
	isPodPort := virtual == target || slices.ContainsFunc(podPorts, func(p api.Port) bool { return p.Number() == port })
	isNamed := slices.ContainsFunc(from.Peers, func(p api.Peer) bool { return p.Port == virtual })
	if isPodPort || !isNamed {
		return api.Finding{}
	}

	message := fmt.Sprintf("access.from of %s names port %s, but service %s forwards that to port %s of the pods",
		from.Owner, virtual, s.Meta.Name, target)
	fix := fmt.Sprintf("Access rules name the port of the pods. Replace :%s with :%s.", virtual, target)

	return newCause(from.Owner, api.ReasonAccessDenied, message, fix)
}

// checkPublicAccess is checkInternalAccess for a port that is meant for clients outside the cluster. It also
// returns a cause if access.from refuses all of them.
func checkPublicAccess(s *api.Service, portName string, b Backend) api.Finding {
	from := b.parseFrom()
	if from == nil {
		return api.Finding{}
	}

	if problem := checkInternalAccess(s, portName, b); problem.Reason != "" {
		return problem
	}

	target, ok := netpolicy.FindTarget(s.Effective, portName, b.App.Effective.PodTemplate)
	if !ok || from.IsExposed(target) {
		return api.Finding{}
	}

	app := b.App.Meta.Name
	message := fmt.Sprintf("access.from of %s refuses all clients outside the cluster at port %s of app %s",
		from.Owner, target, app)
	command := inNamespace(fmt.Sprintf("clusterd why app/%s --from outside --port %s", app, target), s.Meta.Namespace)
	fix := `Add "@published" or their networks to access.from of the app. This prints the list: ` + command

	return newCause(from.Owner, api.ReasonAccessDenied, message, fix)
}

// ListOpenRules returns the rules of a route that admission would refuse, because they drop the allow or deny of
// another rule. Earlier builds have stored them.
func ListOpenRules(route *api.Route) (bypasses []api.Bypass) {
	errs, _ := errors.AsType[api.Errors](route.Spec.CheckAddressLists())
	for _, e := range errs {
		bypasses = append(
			bypasses,
			api.Bypass{Kind: api.BypassByRule, Route: route.Ref(), Rule: e.Path, Fix: e.Message},
		)
	}

	return bypasses
}

// IsOpen reports whether a namespace has no list access.from, as one that is older than its default.
func IsOpen(namespace *api.Namespace) bool {
	return netpolicy.From.Entries(netpolicy.DefaultsOf(namespace.Effective)) == nil
}

// FindBypass returns how other namespaces get around the protections of a route at one of its services, if no list
// access.from applies to the app. A list is somebody's decision, whatever it allows.
func FindBypass(route *api.Route, service *api.Service, b Backend) (_ api.Bypass, exists bool) {
	if b.App == nil || b.App.Spec.UsesHostNetwork() || b.parseFrom() != nil {
		return api.Bypass{}, false
	}

	namespace := route.Meta.Namespace
	bypass := api.Bypass{
		Kind:  api.BypassByPods,
		Route: api.Routes.Ref(namespace, route.Meta.Name),
		App:   api.Apps.Ref(namespace, b.App.Meta.Name),
		Fix:   netpolicy.FormatAccess(b.Namespace.Spec.Access, netpolicy.From, api.DefaultSources(namespace)),
	}

	return bypass, len(netpolicy.ListProtectedPorts(route, service, b.App.Effective.PodTemplate)) > 0
}

// ListPublicBypasses returns how clients outside the cluster get around the protections of a route: by a node port or
// an external address that leads to a protected port. services are all services of the app.
func ListPublicBypasses(route *api.Route, services []*api.Service, b Backend) (bypasses []api.Bypass) {
	if b.App == nil {
		return nil
	}

	pod := b.App.Effective.PodTemplate

	var protected []api.PeerPort
	for _, s := range services {
		protected = append(protected, netpolicy.ListProtectedPorts(route, s, pod)...)
	}

	for _, s := range services {
		for _, name := range slices.Sorted(maps.Keys(s.Effective.Ports)) {
			target, ok := netpolicy.FindTarget(s.Effective, name, pod)
			if !ok || !slices.Contains(protected, target) || !b.parseFrom().IsExposed(target) {
				continue
			}

			add := func(fix string) {
				bypass := api.Bypass{Kind: api.BypassByService, Route: route.Ref(), Service: s.Ref(), Fix: fix}
				bypasses = append(bypasses, bypass)
			}

			if s.Effective.Ports[name].NodePort != nil {
				add("remove node_port from its port " + name)
			}

			if len(s.Effective.ExternalAddresses()) > 0 {
				add("remove its external address, or move its port " + name + " to a service without one")
			}
		}
	}

	return bypasses
}
