package agent

import (
	"maps"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

func TestStatusCombinesTheNodeAndItsRuntime(t *testing.T) {
	var report runtimeReport

	report.info.Store(&runtime.Info{
		Version: "containerd 1.6.20",
		Lacks:   map[runtime.Capability]string{runtime.UserNamespaces: "its directory"},
	})

	ofMachine := api.MissingCapabilities{api.CapabilityUserNamespaces: "the kernel"}
	status := api.NodeStatus{Runtime: api.NodeRuntime{Name: "docker"}, Lacks: ofMachine}
	report.fillStatus(&status)

	if got, want := status.Runtime.String(), "docker (containerd 1.6.20)"; got != want {
		t.Errorf("runtime = %q, want %q", got, want)
	}

	want := api.MissingCapabilities{api.CapabilityUserNamespaces: "its directory"}
	if !maps.Equal(status.Lacks, want) || maps.Equal(ofMachine, want) {
		t.Errorf("the node lacks %v and the machine %v, want %v only for the node", status.Lacks, ofMachine, want)
	}
}
