package node

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestDrainKeepsTheSettingsOfUsersOnly(t *testing.T) {
	byUser := api.Drain{Deadline: "1m", Volumes: api.DrainKeepsVolumes}
	byReboot := byUser
	byReboot.Reboot = "boot"

	for name, c := range map[string]struct{ before, want api.Drain }{
		"drain of a user":   {byUser, byUser},
		"drain of a reboot": {byReboot, api.Drain{}},
	} {
		node := &api.Node{Spec: api.NodeSpec{Drain: &c.before}}
		startDrain(node, 0, "", false)

		if got := *node.Spec.Drain; got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}
