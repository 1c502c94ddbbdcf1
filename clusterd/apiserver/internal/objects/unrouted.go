package objects

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// warnUnrouted warns if a changed app scales by requests, and no route leads to it. A new app gets no warning: its
// route refers to it, so the same plan creates that route afterwards. Parameter old may be nil.
func (p *writePlan) warnUnrouted(snap *state.Snapshot, old, next *state.Object) error {
	if old == nil || next.Kind != state.Apps {
		return nil
	}

	app, err := state.View[*api.App](next)
	if err != nil || !app.Effective.FollowsDemand() {
		return err
	}

	isRouted, err := hasRoute(snap, app)
	if err == nil && !isRouted {
		p.warn(api.NewNoRouteWarning(app))
	}

	return err
}

// hasRoute reports whether a route leads to a service of an app.
func hasRoute(snap *state.Snapshot, app *api.App) (bool, error) {
	isOwn := map[api.Ref]bool{}

	snap.EachWhere(state.Services, "app", app.Meta.Name, func(o *state.Object) bool {
		isOwn[o.Ref()] = o.Meta.Namespace == app.Meta.Namespace
		return true
	})

	routes, err := state.ViewAll(snap, api.Routes) // those of other namespaces may use it for forward auth
	if err != nil {
		return false, err
	}

	return slices.ContainsFunc(routes, func(r *api.Route) bool {
		return slices.ContainsFunc(api.ListWokenServices(r), func(service api.Ref) bool { return isOwn[service] })
	}), nil
}
