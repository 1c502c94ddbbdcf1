package effects

import (
	"bytes"
	"cmp"
	"context"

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
	findDecoded func(api.Ref) api.Any // see Finder.ShareObjects; may be nil
	decoded     map[*state.Object]api.Any
	replicas    map[string]*api.Pod // ready pods by their spec without the node
	err         error               // the first one; all results are void then
	checkCaller func() error        // fails once nobody waits for the results
}

func (f *Finder) newView(ctx context.Context, snap *state.Snapshot) view {
	d := &decoder{
		findDecoded: api.Deref(f.findShared.Load()),
		decoded:     map[*state.Object]api.Any{},
		replicas:    map[string]*api.Pod{},
		checkCaller: ctx.Err,
	}

	return view{Finder: f, decoder: d, snap: snap}
}

// at returns a view of another snapshot with the same decoder.
func (v view) at(snap *state.Snapshot) view {
	v.snap = snap
	return v
}

// fail records an error, which may be nil.
func (d *decoder) fail(err error) { d.err = cmp.Or(d.err, err) }

// getError returns why all results are void, or nil. Loops end early then.
func (d *decoder) getError() error { return cmp.Or(d.err, d.checkCaller()) }

// decode returns nil for nil, and after an error.
func (d *decoder) decode(o *state.Object) api.Any {
	if typed := d.decoded[o]; typed != nil || o == nil {
		return typed
	}

	// A proposed object has the revision 0, which no stored one has.
	if d.findDecoded != nil {
		if shared := d.findDecoded(o.Ref()); shared != nil && shared.GetMeta().Revision == o.Meta.Revision {
			d.decoded[o] = shared
			return shared
		}
	}

	decode := (*state.Object).Shared
	if o.Pod == nil && o.Brief != nil && o.Brief.Ready {
		decode = d.decodeReplica
	}

	typed, err := decode(o)
	d.fail(err)
	d.decoded[o] = typed

	return typed
}

// decodeReplica decodes only the first of the ready pods that differ in nothing but their nodes. The others share its
// status, of which the checks read only what is the same for all: that they run, and the users of their images.
func (d *decoder) decodeReplica(o *state.Object) (api.Any, error) {
	node := o.Indexed("node")
	before, after, _ := bytes.Cut(o.Spec, []byte(`"node":"`+node+`"`))
	key := o.Meta.Namespace + string(before) + string(after)

	if first := d.replicas[key]; first != nil {
		pod := *first
		pod.Meta = *o.Meta
		pod.Spec.Node = node

		return &pod, nil
	}

	pod, err := state.View[*api.Pod](o)
	if err != nil {
		return nil, err
	}

	d.replicas[key] = pod

	return pod, nil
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

		return v.getError() == nil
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
