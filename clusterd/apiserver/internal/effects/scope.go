package effects

import (
	"cmp"
	"reflect"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// scope is what some changes can break. It keeps the cost of a team's change from growing with the cluster.
type scope struct {
	hasPlacement bool             // the nodes that pods can get have changed, so all workloads compete anew
	hasNetwork   bool             // the network has changed, which selects the edges
	hasVolumes   bool             // a volume has changed
	workloads    []string         // namespaces whose apps and jobs are checked
	routes       []string         // namespaces whose services, and the routes that use them, are checked
	secrets      map[api.Ref]bool // changed secrets, whose other users are checked, too
	apps         []api.Ref        // changed apps, which may serve gauges and routes
	contender    api.Ref          // a changed app whose new pods do not fit into the free room

	// suspects limits findLastingFaults to these workloads; nil means all. The state after the changes is checked
	// first, and only the workloads that are broken there need a check of the state before.
	suspects map[api.Ref]bool
}

// findScope returns the scope of the staged changes, which lead from before to after.
func findScope(staged map[string]*state.Object, before, after view) scope {
	s := scope{secrets: map[api.Ref]bool{}}

	for key, next := range staged {
		o := cmp.Or(before.snap.Get(key), next)
		if o == nil {
			continue
		}

		switch namespace := o.Meta.Namespace; o.Kind {
		case state.Nodes, state.NodePools:
			s.hasPlacement = true
		case state.Networks:
			s.hasNetwork = true
		case state.Namespaces:
			name := o.Meta.Name

			// Not all nodes support user namespaces, so requiring them can take nodes from the pods.
			losesNodes := after.readPolicy(name).RequiresUserNamespace && !before.readPolicy(name).RequiresUserNamespace

			s.hasPlacement = s.hasPlacement || losesNodes
			s.workloads = append(s.workloads, name)
			s.routes = append(s.routes, name)
		case state.Apps:
			s.apps = append(s.apps, o.Ref())

			old, app := get(before, api.Apps, namespace, o.Meta.Name), get(after, api.Apps, namespace, o.Meta.Name)
			if app != nil && after.isTight(app) {
				s.contender = o.Ref()
			}

			if old != nil && app != nil && !reflect.DeepEqual(old.Spec.Access, app.Spec.Access) {
				s.routes = append(s.routes, namespace)
			}
		case state.Services:
			s.routes = append(s.routes, namespace)
		case state.Volumes:
			s.hasVolumes = true
			s.workloads = append(s.workloads, namespace)
		case state.Configs, state.Secrets:
			s.workloads = append(s.workloads, namespace)
			s.routes = append(s.routes, namespace)
		}

		if o.Kind == state.Secrets {
			s.secrets[o.Ref()] = true
		}
	}

	slices.Sort(s.workloads)
	slices.Sort(s.routes)
	s.workloads = slices.Compact(s.workloads)
	s.routes = slices.Compact(s.routes)

	return s
}

// isTight reports whether the rollout of an app needs more than the free room. Only then does its change cost a dry run
// of the whole cluster.
func (v view) isTight(app *api.App) bool {
	if v.Planner == nil {
		return false
	}

	var volumes []*api.Volume

	for _, name := range app.Effective.VolumeNames(api.DesiredAwake(app)) {
		if volume := get(v, api.Volumes, app.Meta.Namespace, name); volume != nil {
			volumes = append(volumes, volume)
		}
	}

	placement, err := v.place(app, v.readPolicy(app.Meta.Namespace), volumes)
	v.fail(err)

	return api.Deref(placement).IsTight
}
