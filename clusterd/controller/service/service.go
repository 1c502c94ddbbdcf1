// Package service keeps the endpoint slices from which nodes route services and resolve names.
//
// Invariants: all plans are pure. A ready pod of an app is an endpoint of its services. A pod that stops
// stays in the slices as draining until it has ended, so that its connections can finish.
package service

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/reconcile"
)

// planService returns the changes of the endpoint slices of a service, and its status. A nil service
// does not exist any more. pods are those of its app.
func planService(svc *api.Service, app *api.App, pods []*api.Pod, existing []*api.Endpoints) (p plan) {
	if svc == nil {
		p.remove = existing
		return p
	}

	p.status.ObservedGeneration = svc.Meta.Generation

	isListed := map[string]bool{} // by pod UID
	for _, s := range existing {
		for _, a := range s.Spec.Addresses {
			isListed[a.UID] = true
		}
	}

	isSleeping := app != nil && app.Status.IsSleeping()

	wanted := map[string]api.Endpoint{}
	for _, pod := range pods {
		if !isEndpoint(pod, isListed[pod.Meta.UID]) {
			continue
		}

		e, problem := newEndpoint(svc, pod)
		if problem != "" && p.status.Reason == "" {
			p.status.Reason = api.ReasonPortMissing
			p.status.Message = problem
		}

		if len(e.Ports) == 0 && !svc.Effective.IsHeadless() {
			continue
		}

		e.Draining = e.Draining || isSleeping // before the pods stop, so that edges can confirm it

		wanted[pod.Meta.UID] = e
		if !e.Draining {
			p.status.Endpoints++
		}
	}

	if p.status.Endpoints == 0 && p.status.Reason == "" {
		p.status.Reason, p.status.Message = describeNoEndpoints(svc, app, pods)
	}

	p.updateSlices(sliceTemplate{
		owner:  api.Services.Ref(svc.Meta.Namespace, svc.Meta.Name),
		labels: svc.Meta.Labels,
		spec:   newSliceSpec(svc, app),
		name:   func(n int) string { return api.Label(svc.Meta.Name, fmt.Sprintf("-%d", n)) },
	}, existing, wanted)

	return p
}

// newSliceSpec returns what all endpoint slices of a service have in common. The app may be nil.
func newSliceSpec(svc *api.Service, app *api.App) api.EndpointsSpec {
	spec := api.EndpointsSpec{Service: svc.Meta.Name}
	if svc.Status.ObservedGeneration != svc.Meta.Generation {
		spec.ServiceRevision = svc.Meta.Revision
	}

	if app == nil || app.Meta.IsDeleting() {
		return spec
	}

	spec.ReportsDemand = app.Effective.FollowsDemand()
	if !app.Effective.CanSleep() {
		return spec
	}

	wakePorts := map[string]int{}
	for name := range svc.Effective.Ports {
		if port, err := svc.Effective.TargetPort(name, app.Effective.AllPorts()); err == nil {
			wakePorts[name] = port
		}
	}

	if len(wakePorts) > 0 { // the store returns an empty map as nil
		spec.WakePorts = wakePorts
	}

	return spec
}

// isStopping reports whether a pod gets no new connections because it stops.
func isStopping(pod *api.Pod) bool {
	return pod.Meta.IsDeleting() || pod.Status.Phase == api.PhaseStopping
}

// isEndpoint reports whether a pod belongs in the endpoint slices of its services. A stopping pod does if
// it is listed there already.
func isEndpoint(pod *api.Pod, isListed bool) bool {
	isDraining := isListed && isStopping(pod) && pod.Status.IP != "" && !pod.Status.Phase.HasEnded()
	return isDraining || api.AcceptsConnections(pod)
}

// newEndpoint returns the endpoint of a pod. problem names the first port of the service that the pod
// does not have.
func newEndpoint(svc *api.Service, pod *api.Pod) (e api.Endpoint, problem string) {
	ports := pod.Spec.AllPorts()
	e = api.Endpoint{
		Pod:      pod.Meta.Name,
		UID:      pod.Meta.UID,
		Node:     pod.Spec.Node,
		IP:       pod.Status.IP,
		Ports:    map[string]int{},
		Draining: isStopping(pod),
	}
	for _, name := range slices.Sorted(maps.Keys(svc.Effective.Ports)) {
		port, err := svc.Effective.TargetPort(name, ports)
		if err != nil {
			problem = cmp.Or(problem, fmt.Sprintf("port %s: %s has %s", name, pod.Meta.Name, err))
			continue
		}

		e.Ports[name] = port
	}

	return e, problem
}

// describeNoEndpoints returns why a service has no endpoints, for programs and for people.
func describeNoEndpoints(svc *api.Service, app *api.App, pods []*api.Pod) (reason api.Reason, message string) {
	name := svc.Effective.App
	switch {
	case app == nil:
		return api.ReasonAppMissing, fmt.Sprintf("there is no app %s in namespace %s", name, svc.Meta.Namespace)
	case app.Meta.IsDeleting():
		return api.ReasonDeleting, fmt.Sprintf("app %s is being deleted", name)
	case app.Status.IsSleeping():
		return api.ReasonSleeping, fmt.Sprintf("app %s is sleeping; the next request through a route wakes it", name)
	case api.DesiredAwake(app) == 0:
		return api.ReasonNoReplicas, fmt.Sprintf("app %s has replicas = 0", name)
	case app.Status.Reason != "":
		return api.ReasonPodsNotReady, fmt.Sprintf("no pod of app %s is ready: %s", name, app.Status.Message)
	}

	return api.ReasonPodsNotReady, fmt.Sprintf("none of %d pods of app %s is ready", len(pods), name)
}

type controller struct {
	client   *client.Client
	services *client.Kind[*api.Service]
	caches   *reconcile.Caches
	log      hclog.Logger

	wroteService reconcile.Written
	wroteSlices  reconcile.Written
}

// NewLoop returns the controller of services. It has many workers, because stopping pods wait for it.
func NewLoop(c *client.Client, caches *reconcile.Caches, log hclog.Logger) reconcile.Loop {
	ctrl := &controller{client: c, services: client.Of(c, api.Services), caches: caches, log: log.Named("service")}
	ofApp := func(namespace, app string) (refs []api.Ref) {
		for _, svc := range caches.Services.By("app", namespace, app) {
			refs = append(refs, svc.Ref())
		}

		return refs
	}

	return reconcile.Loop{
		Name:    "service",
		Workers: 8,
		Watch: []reconcile.Source{
			caches.Services.Each(),
			caches.Pods.Refs(func(p *api.Pod) []api.Ref { return ofApp(p.Meta.Namespace, p.Spec.App) }),
			caches.Apps.Refs(func(a *api.App) []api.Ref { return ofApp(a.Meta.Namespace, a.Meta.Name) }),
			caches.Nodes.Refs(func(n *api.Node) (refs []api.Ref) {
				for _, pod := range listUnreachablePods(caches, n) {
					refs = append(refs, ofApp(pod.Meta.Namespace, pod.Spec.App)...)
				}

				return refs
			}),
			caches.Endpoints.Refs(func(e *api.Endpoints) []api.Ref {
				if e.Spec.Service == "" {
					return nil
				}

				return []api.Ref{api.Services.Ref(e.Meta.Namespace, e.Spec.Service)}
			}),
		},
		Reconcile: ctrl.reconcile,
	}
}

func (c *controller) reconcile(ctx context.Context, ref api.Ref) (time.Duration, error) {
	if err := c.caches.Services.WaitForRevision(ctx, c.wroteService.Of(ref)); err != nil {
		return 0, err
	}

	if err := c.caches.Endpoints.WaitForRevision(ctx, c.wroteSlices.Of(ref)); err != nil {
		return 0, err
	}

	svc := c.caches.Services.Get(ref.Namespace, ref.Name)
	existing := c.caches.Endpoints.By("service", ref.Namespace, ref.Name)
	if svc == nil {
		if len(existing) == 0 {
			c.wroteService.Forget(ref)
			c.wroteSlices.Forget(ref)

			return 0, nil
		}

		if err := batch.CheckAbsent(ctx, c.services, ref.Namespace, ref.Name); err != nil {
			return 0, err
		}

		return 0, c.apply(ctx, ref, nil, planService(nil, nil, nil, existing))
	}

	app := c.caches.Apps.Get(ref.Namespace, svc.Effective.App)
	pods := selectReachable(c.caches, c.caches.Pods.By("app", ref.Namespace, svc.Effective.App))

	return 0, c.apply(ctx, ref, svc, planService(svc, app, pods, existing))
}

func (c *controller) apply(ctx context.Context, ref api.Ref, svc *api.Service, p plan) error {
	writes := p.writes()

	var preconditions []api.BatchPrecondition
	if svc != nil {
		preconditions = []api.BatchPrecondition{{Ref: ref, UID: svc.Meta.UID, Generation: svc.Meta.Generation}}
		p.status.External = svc.Status.External // the address controller writes it

		if p.status != svc.Status {
			o := *svc
			o.Status = p.status
			writes = append(writes, batch.PutStatus(api.Services, &o))
		}
	}

	if len(writes) == 0 {
		return nil
	}

	if c.log.IsDebug() {
		c.log.Debug("plan", "ref", ref, "plan", p.String())
	}

	return batch.Apply(ctx, c.client, preconditions, writes, func(written api.Ref, revision int64) {
		if written == ref {
			c.wroteService.Note(ref, revision)
		} else {
			c.wroteSlices.Note(ref, revision)
		}
	})
}

// listUnreachablePods returns the pods of a node that other nodes cannot reach. It returns none for
// healthy nodes.
func listUnreachablePods(caches *reconcile.Caches, n *api.Node) []*api.Pod {
	if n.Status.Health.Reason != api.PodsUnreachable {
		return nil
	}

	return caches.Pods.By("node", "", n.Meta.Name)
}

// selectReachable leaves out the pods that other nodes cannot reach, unless no other pod is ready. In
// that case some requests still succeed.
func selectReachable(caches *reconcile.Caches, pods []*api.Pod) []*api.Pod {
	isReachable := func(pod *api.Pod) bool {
		n := caches.Nodes.Get("", pod.Spec.Node)
		return n == nil || n.Status.Health.Reason != api.PodsUnreachable
	}
	isServing := func(pod *api.Pod) bool { return pod.Status.Ready && !pod.Meta.IsDeleting() && isReachable(pod) }

	if !slices.ContainsFunc(pods, isServing) {
		return pods
	}

	return workload.Filter(pods, isReachable)
}
