package hollow

import (
	"fmt"
	"slices"
	"sync"

	"tags.cncf.io/container-device-interface/specs-go"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/devices"
)

// GPUs simulates the GPUs of a node and their CDI file. The zero value has none.
type GPUs struct {
	mu              sync.Mutex
	present, listed []int
}

// Set sets the numbers of the device files that exist, and of those in the CDI file, whose order gives the names.
func (g *GPUs) Set(present, listed []int) {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.present = present
	g.listed = listed
}

// newGPUs returns n GPUs, or nil for 0.
func newGPUs(n int) devices.Source {
	if n == 0 {
		return nil
	}

	numbers := make([]int, n)
	for i := range numbers {
		numbers[i] = i
	}

	return &GPUs{present: numbers, listed: numbers}
}

func nameGPUFile(number int) string { return fmt.Sprint("/dev/nvidia", number) }

// List implements devices.Source.
func (g *GPUs) List() (found []devices.Device, _ error) {
	g.mu.Lock()
	defer g.mu.Unlock()

	for i, number := range g.listed {
		if slices.Contains(g.present, number) {
			found = append(found, devices.Device{
				Name:  fmt.Sprint(api.NvidiaGPU, "=", i),
				Files: []string{nameGPUFile(number)},
				Edits: []*specs.ContainerEdits{{DeviceNodes: []*specs.DeviceNode{{Path: nameGPUFile(number)}}}},
			})
		}
	}

	return found, nil
}

// IsMissing implements devices.Source.
func (g *GPUs) IsMissing(file string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()

	return !slices.ContainsFunc(g.present, func(number int) bool { return nameGPUFile(number) == file })
}
