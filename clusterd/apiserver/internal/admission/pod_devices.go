package admission

import (
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// reserveDevices reserves the devices of a pod on its node, or returns which are missing. They are never borrowed.
func reserveDevices(t *Txn, pod *api.Pod, node *api.Node) (shortage string) {
	request := pod.Spec.Devices
	if len(request) == 0 {
		return ""
	}

	name := node.Meta.Name
	free := node.Status.Devices.Plus(-1, t.boundDevices[name])

	t.Snapshot().EachWhere(state.Pods, "node", name, func(other *state.Object) bool {
		if !t.removedPods[other.Key] {
			free = free.Plus(-1, other.Devices)
		}

		return true
	})

	if kind := free.FindShortage(request); kind != "" {
		return fmt.Sprintf("needs %d %s and %d are free", request[kind], kind, max(free[kind], 0))
	}

	if t.boundDevices == nil {
		t.boundDevices = map[string]api.Devices{}
	}

	t.boundDevices[name] = t.boundDevices[name].Plus(1, request)

	return ""
}

// admitNodeDevices removes invalid and surplus kinds from the report of a node. They would appear in plans and metrics.
func admitNodeDevices(reported api.Devices) {
	kept := 0

	for _, kind := range reported.Kinds() {
		if api.IsDeviceKind(kind) && reported[kind] > 0 && kept < api.MaxDeviceKinds {
			kept++
		} else {
			delete(reported, kind)
		}
	}
}

// warnAboutDevices adds a warning if no node has a requested kind of device, or if old pods must stop to free theirs.
func (p *Plan) warnAboutDevices() {
	placement := api.Deref(p.Placement)
	if placement.UnknownDevices != "" {
		p.warn(api.PlanWarning{
			Reason:  api.WarnNoRoom,
			Path:    "spec.devices",
			Summary: "Unknown kind of device",
			Message: placement.UnknownDevices + ". Correct the kind, or add a node whose CDI files have it",
		})
	}

	if !placement.StopsFirst || p.Rolls == nil {
		return
	}

	// For an autoscaled app, Wanted is its minimum. However many pods it has now, it may have only those by the apply.
	p.Rolls.Outage = placement.Wanted == 1

	effect := fmt.Sprintf("Fewer than %d pods are ready during the rollout.", max(placement.Wanted, p.Rolls.Pods))
	if p.Rolls.Outage {
		effect = "With only one pod, the app is unavailable until the new one is ready."
	}

	p.warn(api.PlanWarning{
		Reason:  api.WarnOutage,
		Path:    "spec.devices",
		Summary: "The old pod stops first: no device is free for its replacement",
		Message: effect + " To avoid this, keep the devices for one more pod free.",
	})
}
