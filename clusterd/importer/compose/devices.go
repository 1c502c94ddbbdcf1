package compose

import (
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// gpuKinds has the kinds of devices by the name of Docker's driver.
var gpuKinds = map[string]string{"": api.NvidiaGPU, "nvidia": api.NvidiaGPU, "amd": "amd.com/gpu"}

// readGPUs reads gpus, and the reserved devices of deploy.
func (s *service) readGPUs(reserved *node) {
	if gpus := s.node.Get("gpus"); gpus.IsSet() && gpus.Kind == importer.Scalar { // "all"
		s.addDevices(gpus, api.NvidiaGPU, 1)
	} else {
		for _, n := range gpus.Items() {
			s.readDeviceRequest(n, true)
		}
	}

	for _, n := range reserved.Items() {
		s.readDeviceRequest(n, slices.Contains(n.Get("capabilities").Texts(), "gpu"))
	}
}

func (s *service) readDeviceRequest(n *node, hasGPUCapability bool) {
	driver := s.readFixed(n.Get("driver"))
	ids := n.Get("device_ids").Items()
	isGPU := hasGPUCapability || driver != ""

	switch {
	case driver == "cdi" && len(ids) > 0:
		n.Get("capabilities").Use()

		for _, id := range ids {
			kind, _, _ := strings.Cut(s.readFixed(id), "=")
			s.addDevices(id, kind, 1)
		}
	case isGPU && gpuKinds[driver] != "":
		count, err := strconv.Atoi(s.readFixed(n.Get("count")))
		if err != nil || count < 0 { // all GPUs, or certain ones
			count = max(len(ids), 1)
		}

		n.Get("options").Report("left out: the CDI file of the node has the settings of a device")
		s.addDevices(n, gpuKinds[driver], count)
	default:
		n.Report("left out: if the nodes have CDI files for it, request its kind in devices")
	}
}

// addDevices adds devices to the app. That always differs from Docker, whose containers share them.
func (s *service) addDevices(n *node, kind string, count int) {
	sum := s.spec.Devices.Plus(1, api.Devices{kind: count})

	if s.apply(n, func(spec *api.AppSpec) { spec.Devices = sum }) {
		n.Report("became %d %s, which the node chooses and no other pod shares: check the number in devices",
			count, kind)
	}
}
