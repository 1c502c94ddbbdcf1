package explain

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// BypassKinds are the kinds that ListBypasses reads.
var BypassKinds = []api.AnyKind{api.Namespaces, api.Apps, api.Services, api.Routes}

// ListBypasses returns the ways around the protections of routes: first the open rules, then the services that are
// open to the outside, and then the apps that are open to other namespaces. Each part has the order of the objects.
func ListBypasses(objects []api.Any) (bypasses []api.Bypass) {
	namespaces := map[string]*api.Namespace{}
	apps := map[api.Ref]*api.App{}
	routes := map[api.Ref][]*api.Route{} // by the services that they lead to
	byApp := map[api.Ref][]*api.Service{}

	var services []*api.Service

	for _, o := range objects {
		switch o := o.(type) {
		case *api.Namespace:
			namespaces[o.Meta.Name] = o
		case *api.App:
			apps[api.Apps.Ref(o.Meta.Namespace, o.Meta.Name)] = o
		case *api.Service:
			app := api.Apps.Ref(o.Meta.Namespace, o.Spec.App)
			byApp[app] = append(byApp[app], o)
			services = append(services, o)
		case *api.Route:
			bypasses = append(bypasses, ListOpenRules(o)...)

			targets := map[api.Ref]bool{}

			for _, rule := range o.Effective.Rules() {
				for name := range rule.Weights() {
					targets[api.Services.Ref(o.Meta.Namespace, name)] = true
				}
			}

			for service := range targets {
				routes[service] = append(routes[service], o)
			}
		}
	}

	isOnly := len(namespaces) == 1 && namespaces[api.DefaultNamespace] != nil

	var public, openApps []api.Bypass

	for _, service := range services {
		namespace := namespaces[service.Meta.Namespace]
		if namespace == nil {
			continue
		}

		app := api.Apps.Ref(service.Meta.Namespace, service.Spec.App)
		backend := Backend{App: apps[app], Namespace: namespace}

		for _, route := range routes[service.Ref()] {
			if slices.ContainsFunc(byApp[app], isPublic) {
				public = append(public, ListPublicBypasses(route, byApp[app], backend)...)
			}

			if isOnly || !IsOpen(namespace) {
				continue
			}

			if bypass, exists := FindBypass(route, service, backend); exists {
				openApps = append(openApps, bypass)
			}
		}
	}

	// A route to several services of one app causes duplicates.
	isListed := map[api.Bypass]bool{}

	for _, bypass := range slices.Concat(public, openApps) {
		if !isListed[bypass] {
			isListed[bypass] = true
			bypasses = append(bypasses, bypass)
		}
	}

	return bypasses
}

// isPublic reports whether a service has a node port or an external address.
func isPublic(s *api.Service) bool {
	for _, port := range s.Effective.Ports {
		if port.NodePort != nil {
			return true
		}
	}

	return len(s.Effective.ExternalAddresses()) > 0
}
