//go:build linux

package cri

import (
	"testing"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

func TestOnlyPrivilegedContainersChooseGPUs(t *testing.T) {
	spec := &specs.Spec{Process: &specs.Process{Env: []string{"NVIDIA_VISIBLE_DEVICES=all"}}, Linux: &specs.Linux{}}

	for isPrivileged, want := range map[bool]string{false: "void", true: "all"} {
		declared := runtime.Container{Security: runtime.Security{Privileged: isPrivileged}}

		config := Config{}.newContainerConfig(declared, spec, &record{}, "")
		if got := string(config.Envs[0].Value); got != want {
			t.Errorf("privileged = %t: got %q, want %q", isPrivileged, got, want)
		}
	}
}
