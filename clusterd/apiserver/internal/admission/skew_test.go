package admission

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestFindOlderNode(t *testing.T) {
	const field = "Service.example"

	for name, c := range map[string]struct {
		status  api.NodeStatus
		isOlder bool
	}{
		"earlier version": {api.NodeStatus{Version: "0.1.0"}, true},
		"dead":            {api.NodeStatus{Version: "0.1.0", Health: api.NodeHealth{Verdict: api.VerdictDead}}, true},
		"left":            {api.NodeStatus{Version: "0.1.0", Health: api.NodeHealth{Verdict: api.VerdictLeft}}, false},
		"knows the field": {api.NodeStatus{Version: "0.2.0", AddedFields: []string{field}}, false},
		"same version":    {api.NodeStatus{Version: "0.2.1"}, false},
		"has not joined":  {api.NodeStatus{}, false},
	} {
		if got := findOlderNode([]*api.Node{{Status: c.status}}, field, "0.2.1") != nil; got != c.isOlder {
			t.Errorf("%s: got %t, want %t", name, got, c.isOlder)
		}
	}
}
