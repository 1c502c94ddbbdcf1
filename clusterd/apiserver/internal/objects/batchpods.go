package objects

import (
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/pods"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// describePodWrite is describeWrite for the operations that only pods have: bind and create_pods.
func describePodWrite(op api.BatchWrite) (api.Verb, api.Ref) {
	if op.Bind != nil {
		return api.VerbBind, api.Pods.Ref(op.Bind.Namespace, op.Bind.Pod)
	}

	return api.VerbWrite, api.Ref{Kind: api.Pods.Name} // create_pods has many pods, so it names none
}

// prepareBind prepares the binding of a pod to a node.
func prepareBind(by state.Caller, binding *api.Binding) (stagedWrite, error) {
	action := auth.Action{Verb: api.VerbBind, Kind: state.Pods, Namespace: binding.Namespace, Name: binding.Pod}
	if err := auth.Authorize(by, action); err != nil {
		return nil, err
	}

	return func(t *admission.Txn) error { return pods.Bind(t, *binding) }, nil
}

// preparePods prepares the creation of many pods. It validates their template only once.
func preparePods(by state.Caller, batch *api.BatchPods) (stagedWrite, error) {
	// The caller chooses the UIDs, and the single pods are neither authorized nor validated.
	if by.Role != state.RoleSystem {
		return nil, api.Errorf(api.Denied,
			"only the cluster's controllers may use create_pods: use create for each pod")
	}

	for i, pod := range batch.Pods {
		if !httpapi.IsPlausibleName(pod.Name) || pod.UID == "" {
			return nil, api.Errorf(api.BadRequest, "create_pods.pods[%d] must have a valid name and a uid", i)
		}
	}

	// The namespace and name are empty because no URL gives them. Those in the template apply.
	template, err := admission.ParseSpec(state.Pods, "", "", batch.Template)
	if err != nil {
		return nil, err
	}

	return func(t *admission.Txn) error {
		for _, each := range batch.Pods {
			in := *template
			in.Meta.Name = each.Name
			in.UID = each.UID

			pod := *template.Typed.(*api.Pod)
			pod.Meta.Name = each.Name
			pod.Meta.UID = each.UID
			pod.Spec.Node = each.Node
			in.Typed = &pod

			// A write has the spec both decoded and as JSON, so the node must be set in both.
			if each.Node != "" {
				spec, err := pods.SetNodeInSpec(template.Spec, each.Node)
				if err != nil {
					return fmt.Errorf("decode spec of %s: %w", in.Ref(), err)
				}

				in.Spec = spec
			}

			if _, _, err := admission.PutSpec(t, &in, admission.Precondition{CreateOnly: true}); err != nil {
				return err
			}
		}

		return nil
	}, nil
}
