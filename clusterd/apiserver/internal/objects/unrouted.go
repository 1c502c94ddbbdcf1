package objects

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// findRouteWarnings returns a warning if a changed app scales by requests, and no route leads to it. A new app gets
// none: its route refers to it, so the same plan creates that route afterwards. Parameter old may be nil.
func findRouteWarnings(snap *state.Snapshot, old, next *state.Object) ([]api.PlanWarning, error) {
	if old == nil || next.Kind != state.Apps {
		return nil, nil
	}

	app, err := state.View[*api.App](next)
	if err != nil || !app.Effective.FollowsDemand() {
		return nil, err
	}

	isRouted, err := hasRoute(snap, app)
	if err != nil || isRouted {
		return nil, err
	}

	return []api.PlanWarning{api.NewNoRouteWarning(app)}, nil
}

// hasRoute reports whether a route leads to a service of an app.
func hasRoute(snap *state.Snapshot, app *api.App) (found bool, err error) {
	var services []string

	snap.EachWhere(state.Services, "app", app.Meta.Name, func(o *state.Object) bool {
		if o.Meta.Namespace == app.Meta.Namespace {
			services = append(services, o.Meta.Name)
		}

		return true
	})

	snap.Each(state.Routes.Prefix(app.Meta.Namespace), "", func(o *state.Object) bool {
		var route *api.Route

		route, err = state.View[*api.Route](o)
		found = err == nil && slices.ContainsFunc(services, route.Effective.LeadsTo)

		return err == nil && !found
	})

	return found, err
}
