package inspect

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// readBypasses returns the ways around the protections of the routes among the objects: first the open rules, then
// the services that are open to the outside, and then the apps that are open to other namespaces, sorted by namespace.
// It leaves out what the caller may not read.
func readBypasses(ctx context.Context, cl *client.Client, objects []api.Any) (bypasses []explain.Bypass, _ error) {
	apps := map[api.Ref]*api.App{}
	routes := map[api.Ref][]*api.Route{} // by the services that they lead to
	routed := map[string]bool{}          // their namespaces

	for _, o := range objects {
		switch o := o.(type) {
		case *api.App:
			apps[api.Apps.Ref(o.Meta.Namespace, o.Meta.Name)] = o
		case *api.Route:
			bypasses = append(bypasses, explain.ListOpenRules(o)...)
			routed[o.Meta.Namespace] = true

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

	namespaces, _, err := client.Of(cl, api.Namespaces).List(ctx, "", nil)
	if err != nil && !api.Is(err, api.Denied) {
		return nil, err
	}

	services, err := listServicesIn(ctx, cl, slices.Sorted(maps.Keys(routed)))
	if err != nil {
		return nil, err
	}

	byName := map[string]*api.Namespace{}
	for _, namespace := range namespaces {
		byName[namespace.Meta.Name] = namespace
	}

	isOnly := len(namespaces) == 1 && byName[api.DefaultNamespace] != nil

	byApp := map[api.Ref][]*api.Service{}

	for _, service := range services {
		app := api.Apps.Ref(service.Meta.Namespace, service.Spec.App)
		byApp[app] = append(byApp[app], service)
	}

	var public, openApps []explain.Bypass

	for _, service := range services {
		namespace := byName[service.Meta.Namespace]
		if namespace == nil {
			continue
		}

		app := api.Apps.Ref(service.Meta.Namespace, service.Spec.App)
		backend := explain.Backend{App: apps[app], Namespace: namespace}

		for _, route := range routes[service.Ref()] {
			if slices.ContainsFunc(byApp[app], isPublic) {
				public = appendNew(public, explain.ListPublicBypasses(route, byApp[app], backend)...)
			}

			if isOnly || !explain.IsOpen(namespace) {
				continue
			}

			if bypass, exists := explain.FindBypass(route, service, backend); exists {
				openApps = appendNew(openApps, bypass)
			}
		}
	}

	return slices.Concat(bypasses, public, openApps), nil
}

// appendNew leaves out duplicates, which a route to several services of one app causes.
func appendNew(all []explain.Bypass, found ...explain.Bypass) []explain.Bypass {
	for _, bypass := range found {
		if !slices.Contains(all, bypass) {
			all = append(all, bypass)
		}
	}

	return all
}

// listServicesIn returns at least the readable services of some namespaces. It takes one request, unless the caller may
// read only some namespaces.
func listServicesIn(ctx context.Context, cl *client.Client, namespaces []string) (services []*api.Service, err error) {
	var objects []api.Any

	if len(namespaces) > 1 {
		objects, err = listObjects(ctx, cl, cli.Query{Kind: api.Services})
	}

	if len(namespaces) == 1 || api.Is(err, api.Denied) {
		objects, _, err = listInNamespaces(ctx, cl, api.Services, namespaces)
	}

	for _, o := range objects {
		services = append(services, o.(*api.Service))
	}

	return services, err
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

// formatBypasses returns a paragraph for each open rule or service, and one for the open apps of each namespace.
func formatBypasses(bypasses []explain.Bypass) string {
	var b strings.Builder

	for i, bypass := range bypasses {
		switch bypass.Kind {
		case explain.BypassByRule:
			fmt.Fprintf(&b, "\nIn %s, %s %s\n", bypass.Route, bypass.Rule, bypass.Fix)
		case explain.BypassByService:
			fmt.Fprintf(&b, "\nOutside clients can connect to %s, and so get around the login or allow of %s.\n",
				bypass.Service, bypass.Route)
			fmt.Fprintf(&b, "To end that, %s.\n", bypass.Fix)
		case explain.BypassByPods:
			namespace := bypass.App.Namespace
			if i == 0 || bypasses[i-1].App.Namespace != namespace {
				b.WriteString("\n")
			}

			fmt.Fprintf(&b, "Pods of other namespaces can connect to %s, and so get around the login or allow of %s.\n",
				bypass.App, bypass.Route)

			if i == len(bypasses)-1 || bypasses[i+1].App.Namespace != namespace {
				fmt.Fprintf(&b, "To end that, set this in namespace %s, and add the apps of others that must "+
					"connect:\n%s", namespace, bypass.Fix)
			}
		}
	}

	return b.String()
}
