package service

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/reconcile"
)

// The name of an app resolves to its ready pods, and the name of an ordinal to the pod of that ordinal,
// as with headless services in Kubernetes. Nodes resolve both from endpoint slices. An app with a service
// needs no slices of its own unless it is stateful, because the slices of the service have the pods.

// planHeadless returns the changes of the endpoint slices of an app. A nil app does not exist any more.
// Pods with an ordinal are listed as soon as they have an address, because the members of a cluster have
// to find each other before they are ready.
func planHeadless(app *api.App, hasService bool, pods []*api.Pod, existing []*api.Endpoints) (p plan) {
	if app == nil || (hasService && app.Effective.Stateful == nil) {
		p.remove = existing
		return p
	}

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
			e.Host = pod.Spec.Hostname(pod.Meta.Name)
			e.Ports = listNamedPorts(pod)
		}

		isListed := !e.Draining || e.Host != ""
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

type headlessController struct {
	client *client.Client
	apps   *client.Kind[*api.App]
	caches *reconcile.Caches
	log    hclog.Logger

	wroteSlices reconcile.Written
}

// NewHeadlessLoop returns the controller of the names of apps and ordinals.
func NewHeadlessLoop(c *client.Client, caches *reconcile.Caches, log hclog.Logger) reconcile.Loop {
	ctrl := &headlessController{client: c, apps: client.Of(c, api.Apps), caches: caches, log: log.Named("headless")}
	of := func(namespace, app string) []api.Ref {
		if app == "" {
			return nil
		}

		return []api.Ref{api.Apps.Ref(namespace, app)}
	}

	return reconcile.Loop{
		Name:    "headless",
		Workers: 4,
		Watch: []reconcile.Source{
			caches.Apps.Each(),
			caches.Pods.Refs(func(p *api.Pod) []api.Ref { return of(p.Meta.Namespace, p.Spec.App) }),
			caches.Nodes.Refs(func(n *api.Node) (refs []api.Ref) {
				for _, pod := range listUnreachablePods(caches, n) {
					refs = append(refs, of(pod.Meta.Namespace, pod.Spec.App)...)
				}

				return refs
			}),
			caches.Services.Refs(func(s *api.Service) []api.Ref { return of(s.Meta.Namespace, s.Spec.App) }),
			caches.Endpoints.Refs(func(e *api.Endpoints) []api.Ref { return of(e.Meta.Namespace, e.Spec.App) }),
		},
		Reconcile: ctrl.reconcile,
	}
}

func (c *headlessController) reconcile(ctx context.Context, ref api.Ref) (time.Duration, error) {
	if err := c.caches.Endpoints.WaitForRevision(ctx, c.wroteSlices.Of(ref)); err != nil {
		return 0, err
	}

	app := c.caches.Apps.Get(ref.Namespace, ref.Name)
	existing := c.caches.Endpoints.By("app", ref.Namespace, ref.Name)

	if app == nil && len(existing) == 0 {
		c.wroteSlices.Forget(ref)
		return 0, nil
	}

	var preconditions []api.BatchPrecondition
	if app != nil {
		preconditions = []api.BatchPrecondition{{Ref: ref, UID: app.Meta.UID}}
	} else if err := batch.CheckAbsent(ctx, c.apps, ref.Namespace, ref.Name); err != nil {
		return 0, err
	}

	hasService := len(c.caches.Services.By("app", ref.Namespace, ref.Name)) > 0
	pods := selectReachable(c.caches, c.caches.Pods.By("app", ref.Namespace, ref.Name))
	p := planHeadless(app, hasService, pods, existing)

	writes := p.writes()
	if len(writes) == 0 {
		return 0, nil
	}

	if c.log.IsDebug() {
		c.log.Debug("plan", "ref", ref, "plan", p.String())
	}

	return 0, batch.Apply(ctx, c.client, preconditions, writes, func(_ api.Ref, revision int64) {
		c.wroteSlices.Note(ref, revision)
	})
}
