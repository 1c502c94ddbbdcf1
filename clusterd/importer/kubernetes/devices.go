package kubernetes

import (
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// convertDevices translates the extended resources of a pod, such as nvidia.com/gpu.
func convertDevices(w *workload, spec, main *node) {
	for _, container := range slices.Concat(spec.Get("containers").Items(), spec.Get("initContainers").Items()) {
		for _, limit := range container.Get("resources", "limits").Entries() {
			if !api.IsDeviceKind(limit.Name) {
				continue
			}

			container.Get("resources", "requests", limit.Name).Use() // Kubernetes requires that it equals the limit

			if container == main {
				addDevices(w, limit)
			} else {
				limit.Report("left out: only the main container gets devices; swap them, or make it a job or an app")
			}
		}
	}

	if class := spec.Get("runtimeClassName"); api.Deref(class).Value == "nvidia" && len(w.template.Devices) > 0 {
		class.Use() // the CDI file does the work of that runtime
	}
}

func addDevices(w *workload, limit *node) {
	kind := limit.Name
	count, err := strconv.Atoi(limit.Text())

	switch {
	case err != nil || count < 0 || count > api.MaxPodDevices-w.template.Devices.Total():
		limit.Report("left out: a pod can have up to %d whole devices; request them in devices", api.MaxPodDevices)
		return
	case count == 0, kind == api.NvidiaGPU, kind == "amd.com/gpu":
	case strings.HasPrefix(kind, "nvidia.com/mig-"), kind == "nvidia.com/gpu.shared":
		kind = api.NvidiaGPU
		limit.Report("became %s, which is any whole GPU or MIG instance: choose the nodes with placement", kind)
	default:
		limit.Report("needs nodes whose CDI files have this kind: compare it with clusterd get nodes -o wide")
	}

	w.template.Devices = w.template.Devices.Plus(1, api.Devices{kind: count})
}
