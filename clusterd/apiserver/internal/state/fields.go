package state

import (
	"encoding/json"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// BoundNode returns the node that a pod is bound to, or "".
func BoundNode(o *Object) string {
	if o != nil && o.Index != nil && o.Kind.Info.Name == api.Pods.Name {
		return o.Indexed("node")
	}

	var spec struct{ Node string }
	if o == nil || json.Unmarshal(o.Spec, &spec) != nil {
		return ""
	}

	return spec.Node
}

// DataNode returns the node that has a volume's data, or "".
func DataNode(o *Object) string {
	var st struct{ Node string }
	if o == nil || len(o.Status) == 0 || json.Unmarshal(o.Status, &st) != nil {
		return ""
	}

	return st.Node
}

// PhaseOf returns the phase of a pod.
func PhaseOf(o *Object) api.Phase {
	var st struct{ Phase api.Phase }
	if len(o.Status) > 0 && json.Unmarshal(o.Status, &st) != nil {
		return ""
	}

	return st.Phase
}
