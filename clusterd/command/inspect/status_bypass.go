package inspect

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// readBypasses returns the ways around the protections of the routes among the objects: first the open rules, then
// the services that are open to the outside, and then the apps that are open to other namespaces, sorted by namespace.
// It leaves out what the caller may not read.
func readBypasses(ctx context.Context, cl *client.Client, objects []api.Any) (bypasses []explain.Bypass, _ error) {
	apps := map[api.Ref]*api.App{}
	routes := map[string][]*api.Route{} // by namespace

	for _, o := range objects {
		switch o := o.(type) {
		case *api.App:
			apps[api.Apps.Ref(o.Meta.Namespace, o.Meta.Name)] = o
		case *api.Route:
			routes[o.Meta.Namespace] = append(routes[o.Meta.Namespace], o)
			bypasses = append(bypasses, explain.ListOpenRules(o)...)
		}
	}

	namespaces, _, err := client.Of(cl, api.Namespaces).List(ctx, "", nil)
	if err != nil && !api.Is(err, api.Denied) {
		return nil, err
	}

	var openApps []explain.Bypass

	for _, namespace := range namespaces {
		name := namespace.Meta.Name
		if len(routes[name]) == 0 {
			continue
		}

		services, _, err := client.Of(cl, api.Services).List(ctx, name, nil)
		if err != nil && !api.Is(err, api.Denied) {
			return nil, err
		}

		byApp := map[string][]*api.Service{}
		for _, service := range services {
			byApp[service.Spec.App] = append(byApp[service.Spec.App], service)
		}

		isOnly := len(namespaces) == 1 && name == api.DefaultNamespace
		isOpen := !isOnly && explain.IsOpen(namespace)

		for _, service := range services {
			backend := explain.Backend{App: apps[api.Apps.Ref(name, service.Spec.App)], Namespace: namespace}
			siblings := byApp[service.Spec.App]

			for _, route := range routes[name] {
				if service == siblings[0] && slices.ContainsFunc(siblings, isPublic) {
					bypasses = append(bypasses, explain.ListPublicBypasses(route, siblings, backend)...)
				}

				if !isOpen {
					continue
				}

				bypass, exists := explain.FindBypass(route, service, backend)
				if exists && !slices.Contains(openApps, bypass) {
					openApps = append(openApps, bypass)
				}
			}
		}
	}

	return append(bypasses, openApps...), nil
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
		if bypass.Rule != "" {
			fmt.Fprintf(&b, "\nIn %s, %s %s\n", bypass.Route, bypass.Rule, bypass.Fix)
			continue
		}

		if bypass.Service.Name != "" {
			fmt.Fprintf(&b, "\nOutside clients can connect to %s, and so get around the login or allow of %s.\n",
				bypass.Service, bypass.Route)
			fmt.Fprintf(&b, "To end that, %s.\n", bypass.Fix)

			continue
		}

		namespace := bypass.App.Namespace
		if i == 0 || bypasses[i-1].App.Namespace != namespace {
			b.WriteString("\n")
		}

		fmt.Fprintf(&b, "Pods of other namespaces can connect to %s, and so get around the login or allow of %s.\n",
			bypass.App, bypass.Route)

		if i == len(bypasses)-1 || bypasses[i+1].App.Namespace != namespace {
			fmt.Fprintf(&b, "To end that, set this in namespace %s, and add the apps of others that must connect:\n%s",
				namespace, bypass.Fix)
		}
	}

	return b.String()
}
