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

// readBypasses returns the ways around the protections of the routes among the objects: first the open rules, and then
// the apps that are open to other namespaces, sorted by namespace. It leaves out what the caller may not read.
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

	for _, namespace := range namespaces {
		name := namespace.Meta.Name

		isOnly := len(namespaces) == 1 && name == api.DefaultNamespace
		if isOnly || len(routes[name]) == 0 || !explain.IsOpen(namespace) {
			continue
		}

		services, _, err := client.Of(cl, api.Services).List(ctx, name, nil)
		if err != nil && !api.Is(err, api.Denied) {
			return nil, err
		}

		for _, route := range routes[name] {
			for _, service := range services {
				backend := explain.Backend{App: apps[api.Apps.Ref(name, service.Spec.App)], Namespace: namespace}

				bypass, exists := explain.FindBypass(route, service, backend)
				if exists && !slices.Contains(bypasses, bypass) {
					bypasses = append(bypasses, bypass)
				}
			}
		}
	}

	return bypasses, nil
}

// formatBypasses returns a paragraph for each open rule, and one for the open apps of each namespace.
func formatBypasses(bypasses []explain.Bypass) string {
	var b strings.Builder

	for i, bypass := range bypasses {
		if bypass.Rule != "" {
			fmt.Fprintf(&b, "\nIn %s, %s %s\n", bypass.Route, bypass.Rule, bypass.Fix)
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
