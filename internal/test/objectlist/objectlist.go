// Package objectlist is a snapshot of objects in memory, for tests of their diagnosis.
package objectlist

import (
	"cmp"
	"reflect"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// List implements explain.Objects. It keeps the order of its objects. A pod without an owner belongs to every workload.
type List struct {
	byRef  map[api.Ref]api.Any
	byKind map[api.Ref][]api.Any
	pods   map[api.Ref][]*api.Pod
}

// New returns a list of objects, and sets their kinds.
func New(objects ...api.Any) List {
	l := List{byRef: map[api.Ref]api.Any{}, byKind: map[api.Ref][]api.Any{}, pods: map[api.Ref][]*api.Pod{}}

	for _, o := range objects {
		value := reflect.ValueOf(o).Elem()
		value.FieldByName("Kind").SetString(value.Type().Name())

		ref := o.Ref()
		l.byRef[ref] = o

		for _, namespace := range slices.Compact([]string{"", ref.Namespace}) {
			kind := api.Ref{Kind: ref.Kind, Namespace: namespace}
			l.byKind[kind] = append(l.byKind[kind], o)
		}

		if pod, isPod := o.(*api.Pod); isPod {
			var owner api.Ref
			if cmp.Or(pod.Spec.App, pod.Spec.Job) != "" {
				owner = api.WorkloadOf(pod)
			}

			l.pods[owner] = append(l.pods[owner], pod)
		}
	}

	return l
}

// Find returns an object, or nil.
func (l List) Find(ref api.Ref) api.Any { return l.byRef[ref] }

// List returns the objects of a kind in a namespace, or in all for "".
func (l List) List(kind api.AnyKind, namespace string) []api.Any {
	return l.byKind[api.Ref{Kind: kind.Info().Name, Namespace: namespace}]
}

// ListPods returns the pods of an app or job.
func (l List) ListPods(workload api.Ref) []*api.Pod {
	return slices.Concat(l.pods[workload], l.pods[api.Ref{}])
}
