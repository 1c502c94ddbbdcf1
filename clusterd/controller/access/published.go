package access

import (
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
)

// The entry @published opens some ports of a workload to all pods. They follow from its services and their routes.

var routesByService = reconcile.NewIndex(api.Routes, func(r *api.Route) []string { return r.Effective.ServiceNames() })

// listOpenPorts is netpolicy.ListOpenPorts for an app or a job. Other objects have none.
func listOpenPorts(snap *reconcile.Snapshot, ref api.Ref) []api.PeerPort {
	var (
		pod      api.PodTemplate
		services []*api.Service
		routes   []*api.Route
	)

	switch o := snap.Find(ref).(type) {
	case *api.App:
		pod = o.Effective.PodTemplate
		services = reconcile.By(snap, api.Services, "app", ref.Namespace, ref.Name)
	case *api.Job:
		pod = o.Effective.PodTemplate
	}

	// Pods with host_network have no rules. Routes only close ports, and most workloads have none to close.
	if api.Deref(pod.HostNetwork) || len(netpolicy.ListOpenPorts(pod, services, nil)) == 0 {
		return nil
	}

	for _, service := range services {
		routes = append(routes, routesByService.List(snap, ref.Namespace, service.Meta.Name)...)
	}

	return netpolicy.ListOpenPorts(pod, services, routes)
}

func listAppOfService(_ *reconcile.Snapshot, s *api.Service) []api.Ref {
	return reconcile.If(s.Spec.App != "", api.Apps.Ref(s.Meta.Namespace, s.Spec.App))
}

func listAppsOfRoute(snap *reconcile.Snapshot, r *api.Route) (apps []api.Ref) {
	for _, name := range r.Effective.ServiceNames() {
		if service := reconcile.Get(snap, api.Services, r.Meta.Namespace, name); service != nil {
			apps = append(apps, listAppOfService(snap, service)...)
		}
	}

	return apps
}
