package admission

import (
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/ipam"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// NewNodeRules returns the rules of nodes. admitVolumes checks what a node reports about the volumes on its disk.
func NewNodeRules(admitVolumes StatusFunc) Rules {
	return Rules{
		Prepare: checkPoolNode,
		Admit: admitTyped(func(t *Txn, old *state.Object, node *api.Node) error {
			return t.admission.Networks.AllocateSubnet(t.Txn, old, node)
		}),
		Plan:        warnAboutEdges,
		AdmitReport: AdmitBounded(admitNodeStatus),
		PartVerbs:   map[string]api.Verb{"off": api.VerbWrite},
		AdmitParts:  map[string]StatusFunc{"volumes": admitVolumes},
		Release: func(t *Txn, old *state.Object, typed api.Any) error {
			ipam.ReleaseSubnet(t.Txn, typed.(*api.Node))
			t.RemoveIfExists(state.NodeIdentityKey(old.Meta.Name))

			return nil
		},
	}
}
