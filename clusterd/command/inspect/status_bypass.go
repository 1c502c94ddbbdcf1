package inspect

import (
	"fmt"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// formatBypasses returns a paragraph for each open rule or service, and one for the open apps of each namespace.
func formatBypasses(bypasses []api.Bypass) string {
	var b strings.Builder

	for i, bypass := range bypasses {
		switch bypass.Kind {
		case api.BypassByRule:
			fmt.Fprintf(&b, "\nIn %s, %s %s\n", bypass.Route, bypass.Rule, bypass.Fix)
		case api.BypassByService:
			fmt.Fprintf(&b, "\nOutside clients can connect to %s, and so get around the login or allow of %s.\n",
				bypass.Service, bypass.Route)
			fmt.Fprintf(&b, "To end that, %s.\n", bypass.Fix)
		case api.BypassByPods:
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
