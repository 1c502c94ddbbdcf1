package explain

import (
	"cmp"
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ListStates returns the objects that are not healthy, sorted. Unlike the problems, the states show a fault at every
// object that suffers from it. objects are those from which the report was made.
func (r Report) ListStates(objects []api.Any) []api.ObjectState {
	states := map[api.Ref]api.ObjectState{}

	for _, p := range slices.Concat(r.Problems, r.Covered) {
		if p.Reason == api.ReasonRolledBack { // the previous version works, so why calls the app healthy, too
			continue
		}

		if _, exists := states[p.Object]; !exists || IsOutage(p) {
			states[p.Object] = api.ObjectState{
				Object: p.Object,
				State:  api.StateFailing,
				Reason: p.Reason,
				Since:  p.Since,
			}
		}
	}

	for _, o := range objects {
		if s := r.findIndirectState(o); s.State != "" && states[s.Object].State == "" {
			states[s.Object] = s
		}
	}

	for problem, waiting := range r.waiting {
		for _, app := range waiting.apps {
			if s, exists := states[app]; exists {
				s.WaitsFor = append(s.WaitsFor, problem.object.Name)
				slices.Sort(s.WaitsFor)
				states[app] = s
			}
		}
	}

	return slices.SortedFunc(maps.Values(states), func(a, b api.ObjectState) int {
		return cmp.Or(
			cmp.Compare(a.Object.Namespace, b.Object.Namespace),
			cmp.Compare(a.Object.Kind, b.Object.Kind),
			cmp.Compare(a.Object.Name, b.Object.Name),
		)
	})
}

// findIndirectState returns the state of an object that has no problem of its own, or the zero value if it is healthy.
func (r Report) findIndirectState(o api.Any) api.ObjectState {
	switch o := o.(type) {
	case *api.App:
		if ref := api.Apps.Ref(o.Meta.Namespace, o.Meta.Name); r.Undecided[ref] {
			return api.ObjectState{Object: ref, State: api.StateProgressing, Reason: o.Status.Reason}
		}
	case *api.Volume:
		if ref := api.Volumes.Ref(o.Meta.Namespace, o.Meta.Name); r.Undecided[ref] {
			return api.ObjectState{Object: ref, State: api.StateFailing, Reason: api.ReasonNodeDown}
		}
	case *api.Route:
		if since := o.Status.Failure.Since; !since.IsZero() && !o.Meta.IsDeleting() {
			ref := api.Routes.Ref(o.Meta.Namespace, o.Meta.Name)
			return api.ObjectState{Object: ref, State: api.StateFailing, Reason: api.ReasonRouteFailing, Since: since}
		}
	}

	return api.ObjectState{}
}
