package pods

import (
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// reserveDevices reserves the devices of a pod on its node, or returns which are missing. They are never borrowed.
func reserveDevices(t *admission.Txn, pod *api.Pod, node *api.Node) (shortage string) {
	request := pod.Spec.Devices
	if len(request) == 0 {
		return ""
	}

	name := node.Meta.Name
	reserved := getReservations(t)
	free := node.Status.Devices.Plus(-1, reserved.boundDevices[name])

	t.Snapshot().EachWhere(state.Pods, "node", name, func(other *state.Object) bool {
		if !reserved.removedPods[other.Key] {
			free = free.Plus(-1, other.Devices)
		}

		return true
	})

	if kind := free.FindShortage(request); kind != "" {
		return fmt.Sprintf("needs %d %s and %d are free", request[kind], kind, max(free[kind], 0))
	}

	reserved.boundDevices[name] = reserved.boundDevices[name].Plus(1, request)

	return ""
}
