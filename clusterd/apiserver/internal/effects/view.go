package effects

import (
	"cmp"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// view reads the objects of a snapshot with their Go types. Callers must not change them.
type view struct {
	*Finder
	*decoder
	snap *state.Snapshot
}

// decoder decodes each object once. Decoding is most of the cost, and two views differ in few objects.
type decoder struct {
	decoded map[*state.Object]api.Any
	err     error // the first one; all results are void then
}

func (f *Finder) newView(snap *state.Snapshot) view {
	return view{Finder: f, decoder: &decoder{decoded: map[*state.Object]api.Any{}}, snap: snap}
}

// at returns a view of another snapshot with the same decoder.
func (v view) at(snap *state.Snapshot) view {
	v.snap = snap
	return v
}

// fail records an error, which may be nil.
func (d *decoder) fail(err error) { d.err = cmp.Or(d.err, err) }

// decode returns nil for nil, and after an error.
func (d *decoder) decode(o *state.Object) api.Any {
	if typed := d.decoded[o]; typed != nil || o == nil {
		return typed
	}

	typed, err := o.Shared()
	d.fail(err)
	d.decoded[o] = typed

	return typed
}

// getStored returns an object, or nil.
func (v view) getStored(ref api.Ref) *state.Object {
	k, err := state.FindKind(ref.Kind)
	if err != nil {
		v.fail(err)
		return nil
	}

	return v.snap.Get(k.Key(ref.Namespace, ref.Name))
}

// find returns an object, or nil.
func (v view) find(ref api.Ref) api.Any { return v.decode(v.getStored(ref)) }

// get returns an object, or nil.
func get[O api.Any](v view, k *api.Kind[O], namespace, name string) O {
	o, _ := v.find(k.Ref(namespace, name)).(O)
	return o
}

// list returns the objects of a kind in a namespace, or in all if it is "", in the order of their keys.
func list[O api.Any](v view, k *api.Kind[O], namespace string) []O {
	return listFunc(v, k, namespace, func(*state.Object) bool { return true })
}

// listFunc is like list, but decodes only the objects that match.
func listFunc[O api.Any](v view, k *api.Kind[O], namespace string, matches func(*state.Object) bool) (all []O) {
	v.snap.Each(state.KindOf(k).Prefix(namespace), "", func(o *state.Object) bool {
		if !matches(o) {
			return true
		}

		typed, isDecoded := v.decode(o).(O)
		if isDecoded {
			all = append(all, typed)
		}

		return isDecoded
	})

	return all
}

func isStaying(o *state.Object) bool { return !o.Meta.IsDeleting() }

// readPolicy returns the policy for new pods of a namespace.
func (v view) readPolicy(namespace string) api.PodPolicy {
	ns := get(v, api.Namespaces, "", namespace)
	if ns == nil {
		return api.PodPolicy{}
	}

	return api.Deref(ns.Effective.Allow).ForPods()
}
