package problems

import (
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// NewCluster returns the cluster in a snapshot, for one diagnosis.
func NewCluster(snap *state.Snapshot) *explain.Cluster {
	return &explain.Cluster{
		Objects:   objects{snap},
		Network:   snap.Network(),
		Now:       api.Now(),
		IsPassive: snap.IsPassive(),
		ReadProtections: func(route *api.Route, trust []api.TrustProblem) explain.Protections {
			return admission.ObserveProtections(snap, route, trust)
		},
	}
}

// objects implements explain.Objects.
type objects struct{ snap *state.Snapshot }

func (o objects) Find(ref api.Ref) api.Any {
	if k, err := state.FindKind(ref.Kind); err == nil {
		if found := o.snap.Get(k.Key(ref.Namespace, ref.Name)); found != nil {
			return found.Shared()
		}
	}

	return nil
}

func (o objects) List(kind api.AnyKind, namespace string) (all []api.Any) {
	o.snap.Each(state.KindOf(kind).Prefix(namespace), "", func(o *state.Object) bool {
		all = append(all, o.Shared())
		return true
	})

	return all
}

func (o objects) ListPods(workload api.Ref) []*api.Pod {
	index := "app"
	if workload.Kind == api.Jobs.Name {
		index = "job"
	}

	return state.ViewWhere(o.snap, api.Pods, workload.Namespace, index, workload.Name)
}
