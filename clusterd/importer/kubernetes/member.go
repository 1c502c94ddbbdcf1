package kubernetes

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The members of a StatefulSet are NAME-ORDINAL, and resolve below each service of their app, as in Kubernetes.
// This file handles what differs.

// ownDomain matches commands that print the full name of a pod, or its domain.
var ownDomain = regexp.MustCompile(`hostname +(-[fd]|--fqdn|--long|--domain)\b`)

// hasSetting reports whether a setting of a workload matches a pattern.
func (w *workload) hasSetting(pattern *regexp.Regexp) bool {
	return slices.ContainsFunc(w.texts, pattern.MatchString)
}

// findGoverningService returns the Service in serviceName of a StatefulSet, or nil.
func (c *converter) findGoverningService(w *workload) *object {
	if w.kind != kindStatefulSet {
		return nil
	}

	return c.byID[id{kindService, w.namespace, w.root.Get("spec", "serviceName").Text()}]
}

// checkMemberNames reports the names of a StatefulSet's members that differ from those in Kubernetes.
func (c *converter) checkMemberNames(w *workload, spec *node) {
	if start := spec.Get("ordinals", "start"); start.Int() != 0 {
		start.Report(
			"left out: ordinals start at 0; change settings that name members, and copy their data accordingly",
		)
	}

	service := spec.Get("serviceName")
	namespace := cmp.Or(w.ref.Namespace, "NAMESPACE")

	switch {
	case service.Text() == "":
	// A single member has no peers that would look up its name.
	case c.findGoverningService(w) == nil && w.app().MostReplicas() > 1:
		service.Report("the input does not have this Service, so names like %s.%s do not resolve: add it",
			api.OrdinalName(w.ref.Name, 0), service.Text())
	case w.hasSetting(ownDomain):
		service.Report("hostname -f prints %s, which peers can resolve: if the program compares it with "+
			"the names in its settings, use $(hostname).%s.%s.svc.%s instead",
			api.OrdinalDNSName(namespace, w.ref.Name, api.OrdinalName(w.ref.Name, 0)),
			service.Text(), namespace, api.ClusterDomain)
	}
}

// declareServicePorts gives the apps of a headless Service its named ports. In Kubernetes, SRV records have the port
// names of the Service, and here those of the apps. Programs often compute these names, so all of them are declared.
// This must precede the conversion of other Services, whose default target depends on the names of an app's ports.
func (c *converter) declareServicePorts(o *object) {
	if !c.isHeadless(o) {
		return
	}

	for _, w := range c.selectApps(o) {
		for _, n := range o.root.Get("spec", "ports").Items() {
			name := n.Get("name").Text()
			number := w.findPort(findTarget(n))
			protocol := strings.ToLower(cmp.Or(n.Get("protocol").Text(), "TCP"))
			declared, isTaken := w.template.AllPorts()[name]

			switch {
			// A port without a name has no SRV record, and number is 0 if the pods lack the target port.
			case name == "" || number == 0 || protocol == "sctp":
			case declared.Number() == number && declared.Protocol() == protocol:
			case isTaken || api.CheckName(name) != nil:
				n.Report("has no SRV record for app %s, which cannot have port %d under this name: "+
					"if clients look it up, give them the name in ports of the app", w.ref.Name, number)
			default:
				port := strings.TrimSuffix(fmt.Sprintf("%d/%s", number, protocol), "/tcp")
				declarePort(w.template, name, api.Port(port))
			}
		}
	}
}

// declarePort adds a name for a port to the container that has this port, or else to the main one.
func declarePort(template *api.PodTemplate, name string, port api.Port) {
	for key, sidecar := range template.Sidecars {
		if slices.Contains(slices.Collect(maps.Values(sidecar.Ports)), port) {
			template.Sidecars[key] = withPort(sidecar, name, port)
			return
		}
	}

	template.Container = withPort(template.Container, name, port)
}

// withPort returns a container with one more port. Checks that have relied on its only port then name that.
func withPort(container api.Container, name string, port api.Port) api.Container {
	if health := container.Health; health != nil && len(container.Ports) == 1 && container.Ports["http"] == "" {
		only := importer.SortedKeys(container.Ports)[0]

		if health.HTTP != "" || health.TCP != nil || health.GRPC != nil {
			health.Port = cmp.Or(health.Port, only)
		}

		for _, check := range []*api.Check{health.Start, health.Ready, health.Live} {
			if check != nil && (check.HTTP != "" || check.TCP != nil || check.GRPC != nil) {
				check.Port = cmp.Or(check.Port, only)
			}
		}
	}

	importer.Put(&container.Ports, name, port)

	return container
}
