package state

import (
	"encoding/json"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// BoundNode returns the node that a pod is bound to, or "".
func BoundNode(o *Object) string {
	if o != nil && o.Index != nil && o.Kind == Pods {
		return o.Indexed("node")
	}

	// A pod that is being written has no index entries yet.
	var spec struct{ Node string }
	if o == nil || json.Unmarshal(o.Spec, &spec) != nil {
		return ""
	}

	return spec.Node
}

// DataNode returns the node that has a volume's data, or "".
func DataNode(o *Object) string {
	var status struct{ Node string }
	if o == nil || len(o.Status) == 0 || json.Unmarshal(o.Status, &status) != nil {
		return ""
	}

	return status.Node
}

// PhaseOf returns the phase of a pod.
func PhaseOf(o *Object) api.Phase {
	if o.Brief != nil {
		return o.Brief.Phase
	}

	var status struct{ Phase api.Phase }
	if len(o.Status) > 0 && json.Unmarshal(o.Status, &status) != nil {
		return ""
	}

	return status.Phase
}

// MoveOf returns the move of a volume, or the zero value.
func MoveOf(o *Object) api.VolumeMove {
	var status struct{ Move api.VolumeMove }
	if o == nil || len(o.Status) == 0 || json.Unmarshal(o.Status, &status) != nil {
		return api.VolumeMove{}
	}

	return status.Move
}
