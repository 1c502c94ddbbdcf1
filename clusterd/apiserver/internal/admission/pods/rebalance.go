package pods

import (
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// MarkForRebalance requests the move of a pod to another node. It does nothing if the pod no
// longer exists or is being deleted.
func MarkForRebalance(t *admission.Txn, m api.PodMove) error {
	key := state.Pods.Key(m.Namespace, m.Pod)
	if o := t.Read(key); o == nil || o.Meta.UID != m.UID || o.Meta.IsDeleting() {
		return nil
	}

	in := &admission.Write{
		Kind:   state.Pods,
		Meta:   api.Meta{Namespace: m.Namespace, Name: m.Pod, UID: m.UID},
		Status: state.Marshal(api.PodStatus{Move: &api.Move{At: t.Now, Why: "rebalance"}}),
	}
	_, err := admission.PutStatus(t, key, in, "move")

	return err
}
