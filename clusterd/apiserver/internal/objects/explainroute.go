package objects

import (
	"cmp"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/hosts"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// observeRoute collects what a route depends on, and asks the edges whether they serve it.
func (h *Handler) observeRoute(r *httpapi.Request, snap *state.Snapshot, route *api.Route) (s explain.RouteState, err error) {
	namespace := route.Meta.Namespace
	s.Services = map[string]*api.Service{}
	for _, name := range route.Effective.ServiceNames() {
		service, err := state.View[*api.Service](snap.Get(state.Kinds["services"].Key(namespace, name)))
		if err != nil {
			return s, err
		}
		if s.Services[name] = service; service == nil || service.Status.Endpoints > 0 {
			continue
		}
		pods, err := listPods(snap, "app", namespace, service.Spec.App)
		if err != nil {
			return s, err
		}
		s.Pods = append(s.Pods, pods...)
	}
	grants, err := hosts.ReadGrants(snap)
	if err != nil {
		return s, err
	}
	for _, host := range route.Spec.Hosts {
		s.Revoked = cmp.Or(s.Revoked, grants.Check(namespace, host))
	}
	if s.Network, err = snap.Network(); err != nil {
		return s, err
	}
	r.ReleaseSlots()
	s.Edges, err = h.AskEdges(r.Context(), snap, snap.Get(r.Kind.Key(namespace, route.Meta.Name)), 0)
	return s, err
}
