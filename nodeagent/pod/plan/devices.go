package plan

import (
	"errors"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// ErrNoDevices is the error of a step for which the node has too few free devices.
var ErrNoDevices = errors.New("waits for devices")

// failOnLostDevice ends a pod that cannot have its devices, so that it is replaced where some are free.
func (p *planner) failOnLostDevice() {
	if p.observed.LostDevice != "" && !p.mustStop() {
		p.endPod(p.newCause(api.MainContainer, api.ReasonDeviceLost, p.observed.LostDevice))
	}
}

// reportDevices puts the devices of the main container into the status.
func (p *planner) reportDevices() {
	p.record.Status.AwaitsDevicesOf = "" // left from the time before the pod had a node

	if len(p.pod.Spec.Devices) > 0 {
		run, _ := p.currentRun(api.MainContainer)
		p.record.Status.Devices = runtime.ListDevices(run.Labels)
	}
}
