package objects

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// requestsParam is not the default, because applies and the console ask for explanations again and again.
var requestsParam = httpapi.Param{
	Name: "requests",
	Doc:  "true: for a route, or an app behind one, also ask the edges for the requests of the last three minutes.",
}

// readRequests returns the recent requests of a route, or of an app behind one, if the caller has asked for them.
func (h *Handler) readRequests(r *httpapi.Request, snap *state.Snapshot, ref api.Ref) (*api.RecentRequests, error) {
	if r.URL.Query().Get(requestsParam.Name) != "true" {
		return nil, nil
	}

	switch hasRoute, err := isRouted(snap, ref); {
	case err != nil:
		return nil, err
	case !hasRoute && ref.Kind == api.Apps.Name:
		return &api.RecentRequests{Lines: []string{"No route leads to this app, so no requests are counted."}}, nil
	case !hasRoute:
		return nil, nil
	}

	r.ReleaseSlots() // an edge may take seconds to answer

	byEdge, err := h.ReadTraffic(r.Context(), snap, ref)
	if err != nil {
		return nil, err
	}

	nodeOf := func(name string) string {
		// A pod that cannot be read has no known node, like one that is gone.
		pod, _ := state.View[*api.Pod](snap.Get(state.Pods.Key(ref.Namespace, name)))
		return api.Deref(pod).Spec.Node
	}

	return explain.Requests(byEdge, nodeOf, auth.CanReadLogs(r.By, ref.Namespace)), nil
}

// isRouted reports whether an object is a route, or an app to which one leads.
func isRouted(snap *state.Snapshot, ref api.Ref) (bool, error) {
	if ref.Kind != api.Apps.Name {
		return ref.Kind == api.Routes.Name, nil
	}

	routes, err := state.ViewIn(snap, api.Routes, ref.Namespace)
	if err != nil {
		return false, err
	}

	services, err := state.ViewIn(snap, api.Services, ref.Namespace)
	services = slices.DeleteFunc(slices.Clone(services), func(s *api.Service) bool { return s.Spec.App != ref.Name })

	return slices.ContainsFunc(routes, func(route *api.Route) bool {
		names := route.Effective.ServiceNames()
		return slices.ContainsFunc(services, func(s *api.Service) bool { return slices.Contains(names, s.Meta.Name) })
	}), err
}
