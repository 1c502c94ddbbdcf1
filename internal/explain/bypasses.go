package explain

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ListBypasses returns the ways around the protections of routes: first the open rules, then the services that are
// open to the outside, and then the apps that are open to other namespaces. Each part has the order of the objects.
func (c *Cluster) ListBypasses() (bypasses []api.Bypass) {
	c.reset(nil)

	routes := map[api.Ref][]*api.Route{} // by the services that they lead to
	byApp := map[api.Ref][]*api.Service{}

	for _, route := range list(c, api.Routes, "") {
		bypasses = append(bypasses, ListOpenRules(route)...)

		for _, name := range route.Effective.ServiceNames() {
			service := api.Services.Ref(route.Meta.Namespace, name)
			routes[service] = append(routes[service], route)
		}
	}

	for _, service := range list(c, api.Services, "") {
		app := api.Apps.Ref(service.Meta.Namespace, service.Spec.App)
		byApp[app] = append(byApp[app], service)
	}

	namespaces := list(c, api.Namespaces, "")
	isOnly := len(namespaces) == 1 && namespaces[0].Meta.Name == api.DefaultNamespace

	var public, openApps []api.Bypass

	for _, service := range list(c, api.Services, "") {
		backend := c.findBackend(service)
		if backend.Namespace == nil {
			continue
		}

		ofApp := byApp[api.Apps.Ref(service.Meta.Namespace, service.Spec.App)]

		for _, route := range routes[service.Ref()] {
			if slices.ContainsFunc(ofApp, isPublic) {
				public = append(public, ListPublicBypasses(route, ofApp, backend)...)
			}

			if isOnly || !IsOpen(backend.Namespace) {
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
