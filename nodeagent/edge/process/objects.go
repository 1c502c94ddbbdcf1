//go:build linux

package process

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge"
)

// objects are what an edge serves. The keys of the maps are "namespace/name". An object is never
// changed, so equal pointers mean equal objects.
type objects struct {
	Network   api.NetworkSpec           `json:"network"`
	Access    *netpolicy.Gate           `json:"access"`
	Routes    map[string]*api.Route     `json:"routes"`
	KeyPairs  map[string]*keyPair       `json:"key_pairs"` // by route
	Trust     map[string]*trust         `json:"trust"`     // by route
	Services  map[string]*api.Service   `json:"services"`
	Endpoints map[string]*api.Endpoints `json:"endpoints"`
	// ProbeAddresses are those of the other nodes, by name. The map is replaced, never changed.
	ProbeAddresses map[string]netip.Addr `json:"probe_addresses"`
	// Cluster has the addresses of the cluster, once a rule has a url. The slice is replaced, never changed.
	Cluster    []netip.Prefix `json:"cluster"`
	IsDraining *bool          `json:"draining"`
}

func keyOf(o api.Any) string { return o.GetMeta().Namespace + "/" + o.GetMeta().Name }

func indexByKey[O api.Any](all []O) map[string]O {
	byKey := make(map[string]O, len(all))
	for _, o := range all {
		byKey[keyOf(o)] = o
	}

	return byKey
}

// selectUsed returns the routes, and only those other objects that they use. The services of the
// previous routes stay for one more update, because open requests may still need their pods.
func (o objects) selectUsed(previous map[string]*api.Route) objects {
	used := objects{
		Network:   o.Network,
		Access:    o.Access,
		Routes:    o.Routes,
		KeyPairs:  selectSecrets(o.Routes, o.KeyPairs),
		Trust:     selectSecrets(o.Routes, o.Trust),
		Services:  map[string]*api.Service{},
		Endpoints: map[string]*api.Endpoints{},

		ProbeAddresses: o.ProbeAddresses,
		Cluster:        o.Cluster,
	}

	routes := slices.AppendSeq(slices.Collect(maps.Values(o.Routes)), maps.Values(diff(o.Routes, previous)))
	for _, r := range slices.DeleteFunc(routes, (*api.Route).IsNil) {
		for _, key := range listServiceKeys(r) {
			if s := o.Services[key]; s != nil {
				used.Services[key] = s
			}
		}
	}

	for key, e := range o.Endpoints {
		if used.Services[e.Meta.Namespace+"/"+e.Spec.Service] != nil {
			used.Endpoints[key] = e
		}
	}

	return used
}

// listServiceKeys returns the keys of the services and mirrors of a route.
func listServiceKeys(r *api.Route) (keys []string) {
	for _, rule := range r.Effective.Rules() {
		if page := api.Deref(rule.Errors); page.Service != "" {
			keys = append(keys, r.Meta.Namespace+"/"+page.Service)
		}

		for _, services := range []map[string]int{rule.Weights(), rule.Mirror} {
			for name := range services {
				keys = append(keys, r.Meta.Namespace+"/"+name)
			}
		}
	}

	for _, auth := range r.Effective.ListForwardAuth() {
		ref := auth.ServiceRef(r.Meta.Namespace)
		keys = append(keys, ref.Namespace+"/"+ref.Name)
	}

	return keys
}

// diffFrom returns the patch that turns old into o. It has nil for each deleted object.
func (o objects) diffFrom(old objects) objects {
	patch := objects{
		Network:   o.Network,
		Routes:    diff(old.Routes, o.Routes),
		KeyPairs:  diff(old.KeyPairs, o.KeyPairs),
		Trust:     diff(old.Trust, o.Trust),
		Services:  diff(old.Services, o.Services),
		Endpoints: diff(old.Endpoints, o.Endpoints),
	}
	if o.Access != old.Access {
		patch.Access = cmp.Or(o.Access, &netpolicy.Gate{}) // nil would mean no change
	}

	if !maps.Equal(o.ProbeAddresses, old.ProbeAddresses) {
		patch.ProbeAddresses = o.ProbeAddresses
	}

	if !slices.Equal(o.Cluster, old.Cluster) {
		patch.Cluster = o.Cluster
	}

	if api.Deref(o.IsDraining) != api.Deref(old.IsDraining) {
		patch.IsDraining = o.IsDraining
	}

	return patch
}

// withPatch returns o with the changes of a patch.
func (o objects) withPatch(p objects) objects {
	if p.ProbeAddresses == nil {
		p.ProbeAddresses = o.ProbeAddresses
	}

	if p.Cluster == nil {
		p.Cluster = o.Cluster
	}

	return objects{
		Network:   p.Network,
		Access:    cmp.Or(p.Access, o.Access),
		Routes:    merge(o.Routes, p.Routes),
		KeyPairs:  merge(o.KeyPairs, p.KeyPairs),
		Trust:     merge(o.Trust, p.Trust),
		Services:  merge(o.Services, p.Services),
		Endpoints: merge(o.Endpoints, p.Endpoints),

		ProbeAddresses: p.ProbeAddresses,
		Cluster:        p.Cluster,
		IsDraining:     cmp.Or(p.IsDraining, o.IsDraining),
	}
}

// diff returns the values of to that from does not have, and nil for the keys that only from has.
// The result is nil if the maps are equal.
func diff[T any](from, to map[string]*T) map[string]*T {
	if maps.Equal(from, to) {
		return nil
	}

	patch := map[string]*T{}
	for _, m := range []map[string]*T{from, to} {
		for key := range m {
			if from[key] != to[key] {
				patch[key] = to[key]
			}
		}
	}

	return patch
}

func merge[T any](base, patch map[string]*T) map[string]*T {
	merged := make(map[string]*T, len(base))
	maps.Copy(merged, base)
	maps.Copy(merged, patch)
	maps.DeleteFunc(merged, func(_ string, v *T) bool { return v == nil })

	return merged
}

// toState returns the objects in the form that the proxy takes.
func (o objects) toState() edge.State {
	s := edge.State{
		Network:   o.Network,
		Access:    o.Access,
		KeyPairs:  map[string]api.KeyPair{},
		Trust:     map[string]api.Trust{},
		Routes:    sortByKey(o.Routes),
		Services:  sortByKey(o.Services),
		Endpoints: sortByKey(o.Endpoints),

		ProbeAddresses: o.ProbeAddresses,
		Cluster:        o.Cluster,
		IsDraining:     api.Deref(o.IsDraining),
	}
	for key, pair := range o.KeyPairs {
		s.KeyPairs[key] = pair.KeyPair

		// They differ only after a restore. A change ends all HTTP/3 connections, so the order must not matter.
		if pair.Reset.Node > s.ResetKeys.Node {
			s.ResetKeys = pair.Reset
		}
	}

	for key, t := range o.Trust {
		s.Trust[key] = t.Trust
	}

	return s
}

func sortByKey[T any](m map[string]T) (values []T) {
	for _, key := range slices.Sorted(maps.Keys(m)) {
		values = append(values, m[key])
	}

	return values
}
