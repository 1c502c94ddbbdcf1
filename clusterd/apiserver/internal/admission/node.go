package admission

import (
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/ipam"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

var nodeRules = Rules{
	prepare: checkPoolNode,
	admit: admitTyped(func(t *Txn, old *state.Object, node *api.Node) error {
		return t.admission.Networks.AllocateSubnet(t.Txn, old, node)
	}),
	plan:        warnAboutEdges,
	admitReport: admitBounded(admitNodeStatus),
	partVerbs:   map[string]api.Verb{"off": api.VerbWrite},
	admitParts:  map[string]statusFunc{"volumes": admitNodeVolumes},
	release: func(t *Txn, old *state.Object, typed api.Any) error {
		ipam.ReleaseSubnet(t.Txn, typed.(*api.Node))
		t.RemoveIfExists(state.NodeIdentityKey(old.Meta.Name))

		return nil
	},
}
