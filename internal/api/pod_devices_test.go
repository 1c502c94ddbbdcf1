package api

import (
	"fmt"
	"strings"
	"testing"
)

func TestDevicesAreValidated(t *testing.T) {
	for want, devices := range map[string]Devices{
		"<nil>":                      {NvidiaGPU: 8, "xilinx.com/fpga": 1},
		"belong in security.devices": {"/dev/fuse": 1},
		"use vendor/class":           {"nvidia.com/gpu=all": 1},
		"64 devices in total":        {NvidiaGPU: 64, "amd.com/gpu": 1},

		`devices["nvidia.com/gpu"]: must be between 1 and 64, got -1`: {NvidiaGPU: -1},
	} {
		spec := AppSpec{PodTemplate: PodTemplate{Container: Container{Image: "llm:1"}, Devices: devices}}
		if got := fmt.Sprint(spec.Validate()); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", devices, got, want)
		}
	}
}
