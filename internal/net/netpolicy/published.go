package netpolicy

import (
	"cmp"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The entry api.Published admits the clients of what a workload has published (decision 54):
//   - Edges forward every client that a route admits, because a route is the only way through an edge.
//   - Outside clients get in, because only node ports and external addresses lead them to a pod. Nodes then may connect
//     directly, too, which edges, gauges and pulls from a registry in the cluster need.
//   - Pods of all namespaces may use the open ports: see ListOpenPorts.

// HasPublished reports whether a list has the entry api.Published.
func HasPublished(entries []string) bool { return slices.Contains(entries, api.Published) }

// ExpandPublished returns a list access.from with the entries that api.Published stands for, if it has that one. open
// is the result of ListOpenPorts. The entry itself stays, and tells that edges need not check their clients.
func ExpandPublished(entries []string, open []api.PeerPort) []string {
	if !HasPublished(entries) {
		return entries
	}

	// Older nodes skip api.Published.
	expanded := append(slices.Clone(entries), "outside")

	for _, port := range open {
		// At the node port of another node, a pod has the address of its own node.
		expanded = append(expanded, "*/*:"+port.String(), "nodes:"+port.String())
	}

	// A longer list could not be stored, and nodes would keep enforcing the previous one.
	return expanded[:min(len(expanded), api.MaxPeers)]
}

// ListOpenPorts returns the ports of a workload's pods that it has published to all pods, sorted: the port metrics, and
// those behind node ports and external addresses. It leaves out a port that a route protects, because a pod could get
// around the login there. services are those of the workload, and routes must include those that lead to them.
func ListOpenPorts(pod api.PodTemplate, services []*api.Service, routes []*api.Route) (open []api.PeerPort) {
	if number := pod.MetricsPort(); number != 0 {
		open = append(open, api.PeerPort{Number: uint16(number)})
	}

	var protected []api.PeerPort

	for _, service := range services {
		spec := service.Effective
		for name, port := range spec.Ports {
			target, ok := FindTarget(spec, name, pod)
			if isPublic := port.NodePort != nil || len(spec.ExternalAddresses()) > 0; ok && isPublic {
				open = append(open, target)
			}
		}

		for _, route := range routes {
			protected = append(protected, ListProtectedPorts(route, service, pod)...)
		}
	}

	open = slices.DeleteFunc(open, func(port api.PeerPort) bool { return slices.Contains(protected, port) })
	slices.SortFunc(open, func(a, b api.PeerPort) int { return cmp.Compare(a.String(), b.String()) })

	return slices.Compact(open)
}

// ListProtectedPorts returns the ports of the pods behind a service to which a route does not let every client.
func ListProtectedPorts(route *api.Route, service *api.Service, pod api.PodTemplate) (ports []api.PeerPort) {
	// The protections of a delegating route apply first, and another team can add them at any time.
	protectsAll := api.Deref(route.Effective.TLS).Clients != nil || route.Effective.DelegatedBy != ""

	for _, rule := range route.Effective.Rules() {
		_, isTarget := rule.Weights()[service.Meta.Name]
		isProtected := protectsAll || rule.IsRestricted() || len(rule.Deny) > 0

		name, err := rule.SelectPort(service.Effective)
		if !isTarget || !isProtected || err != nil {
			continue
		}

		if target, ok := FindTarget(service.Effective, name, pod); ok {
			ports = append(ports, target)
		}
	}

	return ports
}

// FindTarget returns the port of the pods to which a service forwards one of its ports. ok is false if they do
// not have it, which the status of the service reports.
func FindTarget(service api.ServiceSpec, portName string, pod api.PodTemplate) (target api.PeerPort, ok bool) {
	number, err := service.TargetPort(portName, pod.AllPorts())
	if err != nil {
		return api.PeerPort{}, false
	}

	return api.PeerPort{Number: uint16(number), IsUDP: service.Ports[portName].Protocol == "udp"}, true
}
