package app

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Demand is the number of open requests that the edges count for an app. Apps scale and fall asleep by it.

// demandInterval is the time between two questions to the edges, the reverse proxies on nodes that serve routes.
const demandInterval = 5 * time.Second

var appsWithDemand = reconcile.NewSubset(api.Apps, needsDemand)

// routesByWoken finds routes by the services whose sleeping apps their requests wake.
var routesByWoken = reconcile.NewIndex(api.Routes, func(r *api.Route) (services []string) {
	for _, ref := range api.ListWokenServices(r) {
		services = append(services, ref.String())
	}

	return services
})

// demandMonitor asks the edges for the requests of all apps at once. It has a loop of its own, so that a slow edge
// delays no plan, least of all that of an app that wakes.
type demandMonitor struct {
	plans *reconcile.Trigger

	answeredAt time.Time
	latest     atomic.Pointer[measurement] // nil after a failure
}

// measurement is one answer of all edges.
type measurement struct {
	at          time.Time
	byService   map[api.Ref]api.Demand
	unreachable []string
}

// needsDemand reports whether the plan of an app depends on the next measurement. A sleeping app without pods
// waits for a wake instead.
func needsDemand(app *api.App) bool {
	return app.Effective.FollowsDemand() && app.Status.Desired > 0 && !app.Status.IsPaused()
}

// newLoop returns the loop that measures while an app needs it. One measurement covers all apps, so the only key of the
// loop is a reference without a name.
func (m *demandMonitor) newLoop() reconcile.Loop {
	start := reconcile.On(api.Apps, func(_ *reconcile.Snapshot, app *api.App) []api.Ref {
		return reconcile.If(needsDemand(app), api.Apps.Ref("", ""))
	})

	return reconcile.Loop{
		Name:      "demand",
		Watch:     []reconcile.Source{start},
		Reconcile: reconcile.WithoutWorker("edges", m.measure),
	}
}

func (m *demandMonitor) measure(ctx context.Context, r *reconcile.Request) (requeueAfter time.Duration, err error) {
	// Changes of apps trigger this loop too, and must not cause additional requests to the edges.
	if left := demandInterval - time.Since(m.answeredAt); left > 0 {
		return left, nil
	}

	if appsWithDemand.IsEmpty(r.Snapshot) {
		m.latest.Store(nil)
		return 0, nil
	}

	next := &measurement{at: api.Now(), byService: map[api.Ref]api.Demand{}}

	var answer api.DemandAnswer
	if err := r.Client.Call(ctx, http.MethodGet, "/v1/demand", nil, nil, &answer); err != nil {
		m.latest.Store(nil)
		return 0, fmt.Errorf("ask the edges for their requests: %w", err)
	}

	next.unreachable = answer.Unreachable
	for _, d := range answer.Items {
		next.byService[api.Services.Ref(d.Namespace, d.Service)] = d
	}

	m.answeredAt = time.Now()
	m.latest.Store(next)

	// The other apps use the measurement when the autoscaler enqueues them.
	for _, app := range appsWithDemand.List(r.Snapshot, "") {
		if app.Effective.CanSleep() {
			m.plans.Enqueue(batch.RefOf(api.Apps, app))
		}
	}

	return demandInterval, nil
}

// sources returns what enqueues apps when the results of observe may have changed.
func (m *demandMonitor) sources() []reconcile.Source {
	return []reconcile.Source{
		reconcile.On(api.Services, listAppOf),
		reconcile.On(api.Routes, func(snap *reconcile.Snapshot, r *api.Route) (refs []api.Ref) {
			for _, ref := range api.ListWokenServices(r) {
				refs = append(refs, listAppOf(snap, reconcile.Get(snap, api.Services, ref.Namespace, ref.Name))...)
			}

			return refs
		}),
	}
}

// listAppOf returns the app of a service if it follows the demand. The service may be nil.
func listAppOf(snap *reconcile.Snapshot, service *api.Service) []api.Ref {
	if service == nil {
		return nil
	}

	app := reconcile.Get(snap, api.Apps, service.Meta.Namespace, service.Effective.App)
	if app == nil || !app.Effective.FollowsDemand() {
		return nil
	}

	return []api.Ref{batch.RefOf(api.Apps, app)}
}

// observe adds the requests and the routes of an app to its state.
func (m *demandMonitor) observe(snap *reconcile.Snapshot, app *api.App, state *workload.State) {
	if !app.Effective.FollowsDemand() {
		return
	}

	if !state.IsRouted {
		state.IsUnrouted = app.Effective.NeedsRoute()

		// The worker of a queue gets no requests, so an edge that does not answer must not keep it awake.
		if !state.IsUnrouted {
			state.Demand = &workload.Demand{At: state.Now}
			return
		}
	}

	if latest := m.latest.Load(); latest != nil {
		state.Demand = latest.sum(listServices(snap, app))
	}
}

func listServices(snap *reconcile.Snapshot, app *api.App) []*api.Service {
	return reconcile.By(snap, api.Services, "app", app.Meta.Namespace, app.Meta.Name)
}

// isRouted reports whether a route sends requests to an app.
func isRouted(snap *reconcile.Snapshot, app *api.App) bool {
	return slices.ContainsFunc(listServices(snap, app), func(s *api.Service) bool {
		return len(routesByWoken.List(snap, "", batch.RefOf(api.Services, s).String())) > 0
	})
}

// sum returns the demand of an app with these services.
func (m *measurement) sum(services []*api.Service) *workload.Demand {
	sum := &workload.Demand{At: m.at, Unreachable: m.unreachable}
	for _, service := range services {
		d, isServed := m.byService[batch.RefOf(api.Services, service)]
		if !isServed {
			continue
		}

		sum.UsedAt = workload.SelectLatest(sum.UsedAt, m.at.Add(-time.Duration(d.IdleSeconds)*time.Second))
		sum.Average += float64(d.Average) / 1000 // edges report thousandths
		sum.HasPods = sum.HasPods || d.HasPods
	}

	return sum
}
