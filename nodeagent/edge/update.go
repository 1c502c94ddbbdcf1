//go:build linux

package edge

import (
	"net/netip"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
)

// State is what a proxy serves. Objects must not change after the proxy has seen them.
type State struct {
	Settings
	Routing

	Services  []*api.Service
	Endpoints []*api.Endpoints
}

// Settings are the part of a State that applies to all routes.
type Settings struct {
	Network api.NetworkSpec
	Access  *netpolicy.Gate // may be nil
	// ProbeAddresses are the addresses at which the proxy checks the other nodes, by name. A node without one is never
	// considered dead.
	ProbeAddresses map[string]netip.Addr
	// Cluster has the addresses to which no url of a rule may lead. If it is empty, every url is refused.
	Cluster []netip.Prefix
	// IsDraining makes the health checks of load balancers fail. Routes are still served.
	IsDraining bool
}

// Routing has all routes with their secrets.
type Routing struct {
	Routes    []*api.Route
	KeyPairs  map[string]api.KeyPair // by "namespace/name" of the route
	Trust     map[string]api.Trust   // likewise
	ResetKeys api.ResetKeys
}

// Change leads from one State to the next.
type Change struct {
	Settings Settings
	Routing  *Routing // nil if it has not changed
	// Services and Endpoints have the objects that have changed, by "namespace/name", and nil for deleted ones.
	Services  map[string]*api.Service
	Endpoints map[string]*api.Endpoints
}

// Update is Apply for the change that replaces the whole state.
func (p *Proxy) Update(state State) {
	p.updateMu.Lock()
	defer p.updateMu.Unlock()

	// services.owners has a key for each known Endpoints object, and replaceAll needs only the keys.
	p.apply(Change{
		Settings:  state.Settings,
		Routing:   &state.Routing,
		Services:  replaceAll(p.services.services, state.Services),
		Endpoints: replaceAll(p.services.owners, state.Endpoints),
	})
}

// replaceAll returns the objects by key, and nil for the other keys of previous.
func replaceAll[O api.Any, V any](previous map[objectName]V, objects []O) map[string]O {
	var deleted O

	changes := make(map[string]O, len(objects))
	for name := range previous {
		changes[name.String()] = deleted
	}

	for _, o := range objects {
		changes[objectName{o.GetMeta().Namespace, o.GetMeta().Name}.String()] = o
	}

	return changes
}

// Apply changes the state. When it returns, draining pods get no new requests. ListPending names those that still
// have earlier ones. The cost of a change of pods or settings does not depend on the number of routes.
func (p *Proxy) Apply(change Change) {
	p.updateMu.Lock()
	defer p.updateMu.Unlock()

	p.apply(change)
}

func (p *Proxy) apply(change Change) {
	p.nodes.Set(change.Settings.ProbeAddresses)

	if change.Routing != nil {
		p.routing = *change.Routing
		p.setResetKeys(p.routing.ResetKeys)
	}

	previous := p.table.Load()
	next := newTable(change.Settings, previous)
	changed := p.services.apply(change.Services, change.Endpoints)

	mustCompile := change.Routing != nil
	for name, before := range changed {
		mustCompile = mustCompile || previous.isOutdatedBy(name, before, p.services.find(name))
	}

	// New backends need their pods before they get requests. Pods are only removed after
	// that, so that a route can leave a service in the update that drains it.
	if mustCompile {
		next.routeTable = compileRoutes(p.routing, p.services, &previous.routeTable, p.config.Log)
		p.openNewBackends(previous, next)
	}

	p.table.Store(next)

	var removed []removedPod

	// Only the backends of the previous table can have outdated pods. New ones have got theirs above.
	for name := range changed {
		for _, b := range previous.backendsOf[name] {
			removed = append(removed, b.update(p.services.find(name), next.version, p.config.IsOnLoopback)...)
		}
	}

	if mustCompile {
		removed = append(removed, p.releaseUnused(previous, next)...)
	}

	p.addRemoved(removed)
}

// openNewBackends opens the backends that only the next table has, and sets their pods.
func (p *Proxy) openNewBackends(previous, next *table) {
	for key, b := range next.backends {
		if previous.backends[key] == nil {
			p.openBackend(b)
			b.update(p.services.find(key.service), next.version, p.config.IsOnLoopback)
		}
	}
}

// releaseUnused releases the routes and backends that only the previous table has, and returns their pods.
func (p *Proxy) releaseUnused(previous, next *table) (removed []removedPod) {
	for key, b := range previous.backends {
		if next.backends[key] == nil {
			removed = append(removed, b.listRemoved(b.pods.List())...)

			// The backend stops reporting demand, and stops holding requests for a sleeping app. The requests that it
			// has held follow their routes.
			b.scaling.update(api.EndpointsSpec{}, 0, false)
		}
	}

	for name := range previous.routes {
		if next.routes[name] == nil {
			p.metrics.removeRoute(name)
			p.responses.Forget(api.Routes.Ref(name.namespace, name.name))
		}
	}

	return removed
}
