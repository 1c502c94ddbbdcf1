package service

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The name of an app resolves to its ready pods, and the name of an ordinal to the pod of that ordinal,
// as with headless services in Kubernetes. Nodes resolve both from endpoint slices. An app whose services
// all have a virtual IP needs no slices of its own unless it is stateful, because those of the services have the pods.
// A service without ports takes its SRV records from the slices of its apps.

// planHeadless returns the changes of the endpoint slices of an app. A nil app does not exist any more.
// Pods with an ordinal are listed as soon as they have an address, because the members of a cluster have
// to find each other before they are ready.
func planHeadless(app *api.App, services []*api.Service, pods []*api.Pod, existing []*api.Endpoints) (p plan) {
	if app == nil || !needsOwnSlices(app, services) {
		p.remove = existing
		return p
	}

	unhealthy := findUnhealthyPods(app, pods, existing)
	publishesNotReady := slices.ContainsFunc(services, func(s *api.Service) bool {
		return api.Deref(s.Effective.PublishNotReady)
	})

	wanted := map[string]api.Endpoint{}
	for _, pod := range pods {
		e := api.Endpoint{
			Pod:      pod.Meta.Name,
			UID:      pod.Meta.UID,
			Node:     pod.Spec.Node,
			IP:       pod.Status.IP,
			Draining: !api.AcceptsConnections(pod),
		}
		if pod.Spec.Ordinal != nil {
			e.Host = api.OrdinalName(app.Meta.Name, *pod.Spec.Ordinal)
		}

		// Without a service, only ordinals have SRV records.
		if e.Host != "" || len(services) > 0 {
			e.Ports = listNamedPorts(pod)
		}

		unhealthy.mark(&e)
		e.Fallback = publishesNotReady && e.Draining && isRunning(pod)

		isListed := !e.Draining || e.Unhealthy || e.Fallback || e.Host != ""
		if e.IP == "" || pod.Status.Phase.HasEnded() || !isListed {
			continue
		}

		wanted[e.UID] = e
		p.status.Endpoints++
	}

	p.updateSlices(sliceTemplate{
		owner:  api.Apps.Ref(app.Meta.Namespace, app.Meta.Name),
		labels: app.Meta.Labels,
		spec:   api.EndpointsSpec{App: app.Meta.Name},
		// The h keeps the names apart from those of the slices of a service.
		name: func(n int) string { return api.Label(app.Meta.Name, fmt.Sprintf("-h%d", n)) },
	}, existing, wanted)

	return p
}

// listNamedPorts returns the ports of a pod for its SRV records. No service has their protocols, so
// the names of UDP ports end in /udp.
func listNamedPorts(pod *api.Pod) map[string]int {
	ports := map[string]int{}
	for name, port := range pod.Spec.AllPorts() {
		if port.Protocol() == "udp" {
			name += "/udp"
		}

		ports[name] = port.Number()
	}

	return ports
}

// NewHeadlessLoop returns the controller of the names of apps and ordinals. IgnoresStatus keeps a concurrent write of
// the app's status from failing its plans. They read it only for unhealthy pods, and the next plan corrects that.
func NewHeadlessLoop() reconcile.Loop {
	return reconcile.Loop{
		Name:    "headless",
		Workers: 4,
		Watch: []reconcile.Source{
			reconcile.Each(api.Apps),
			reconcile.OwnerOf(api.Pods, api.Apps, func(p *api.Pod) string { return p.Spec.App }),
			reconcile.On(api.Services, listAppsOfService),
			reconcile.OwnerOf(api.EndpointSlices, api.Apps, func(e *api.Endpoints) string { return e.Spec.App }),
			reconcile.On(api.Nodes, listUnreachableApps),
		},
		Reconcile:     reconcileHeadless,
		IgnoresStatus: true,
	}
}

func reconcileHeadless(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
	app := reconcile.Get(r.Snapshot, api.Apps, r.Ref.Namespace, r.Ref.Name)
	existing := reconcile.By(r.Snapshot, api.EndpointSlices, "app", r.Ref.Namespace, r.Ref.Name)
	services := servicesByApp.List(r.Snapshot, r.Ref.Namespace, r.Ref.Name)
	p := planHeadless(app, services, listReachablePods(r.Snapshot, r.Ref.Namespace, r.Ref.Name), existing)

	writes := p.writes()
	if len(writes) > 0 {
		r.LogPlan(p)
	}

	return 0, batch.Apply(ctx, r, writes)
}
