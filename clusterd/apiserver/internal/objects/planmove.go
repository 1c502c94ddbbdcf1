package objects

import (
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// warnMove adds what a change of a volume's node copies, and what it means for the pods. old may be nil.
func (p *writePlan) warnMove(base *state.Snapshot, old, next *state.Object) error {
	previous, err := state.View[*api.Volume](old)
	if err != nil || previous == nil {
		return err
	}

	v, err := state.View[*api.Volume](next)
	if err != nil || !api.IsMisplaced(v) || v.Effective.Node == previous.Effective.Node {
		return err
	}

	source, err := state.View[*api.Node](base.Get(state.Nodes.Key("", v.Status.Node)))
	if err != nil {
		return err
	}

	target, err := state.View[*api.Node](base.Get(state.Nodes.Key("", v.Effective.Node)))
	if err != nil {
		return err
	}

	p.warn(api.PlanWarning{
		Reason: api.WarnVolumeMove,
		Path:   "spec.node",
		Summary: fmt.Sprintf("Copies up to %s from node %s to %s",
			previous.Effective.Size, v.Status.Node, v.Effective.Node),
		Message: fmt.Sprintf("About %d%% of the volume is in use. "+
			"Its pods run during the copy, and then restart on the new node.%s",
			v.Status.Data.SpacePercent, describeMoveRisk(v, source, target)),
	})

	return nil
}

// describeMoveRisk returns a sentence about what would delay a move, or "". The nodes may be nil.
func describeMoveRisk(v *api.Volume, source, target *api.Node) string {
	free := api.Deref(target).Status.Volumes.Free

	switch {
	case source == nil || source.Status.Health.Gone():
		return " The move waits until node " + v.Status.Node + " is back."
	case target == nil:
		return " The move waits until node " + v.Effective.Node + " has joined."
	case free != "" && free.Bytes() < v.Effective.DiskBytes():
		return fmt.Sprintf(" The move waits, because it needs %s, and node %s has %s free.",
			api.Size(v.Effective.DiskBytes()), v.Effective.Node, free)
	case source.Status.Lacks[api.CapabilityChangeTracking] != "":
		return fmt.Sprintf(" Node %s does not track writes, so the pods are down while the whole volume is compared. "+
			"If that takes long, the move waits for %s --now.", v.Status.Node, api.VolumeCommand("move", v))
	}

	return ""
}
