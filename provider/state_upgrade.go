package provider

import (
	"context"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/migrate"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// This file converts the states of earlier builds. They have the schema version 0, like today's, so their shape tells
// whether they are old. A higher version would lock the previous provider out of every state that this one has written.
//
// With an equal version, Terraform removes the attributes that the schema lacks before the provider sees the state. So
// only nested values are converted here. The refresh reads a renamed attribute, such as pull_secret, from the cluster.

// earlierResourceTypes has the earlier names of resource types, by their current name.
var earlierResourceTypes = map[string]string{"clusterd_node_pool": "clusterd_nodepool"}

// upgradeState returns the JSON of a resource in a state as a value of type t, in today's shape.
func (r *kindResource[O]) upgradeState(raw []byte, t tftypes.Type) (tftypes.Value, error) {
	return hcl.UpgradeState(raw, t.(tftypes.Object), func(attributes []byte) ([]byte, error) {
		return migrate.Upgrade(r.getSpecType(), attributes)
	})
}

// MoveResourceState satisfies tfprotov6.ProviderServer. It answers a moved block from the earlier name of a resource
// type. The framework refuses all others.
func (s *Server) MoveResourceState(
	ctx context.Context, req *tfprotov6.MoveResourceStateRequest,
) (*tfprotov6.MoveResourceStateResponse, error) {
	if req.SourceTypeName != earlierResourceTypes[req.TargetTypeName] {
		return s.ProviderServer.MoveResourceState(ctx, req)
	}

	upgraded, err := s.UpgradeResourceState(ctx, &tfprotov6.UpgradeResourceStateRequest{
		TypeName: req.TargetTypeName,
		Version:  req.SourceSchemaVersion,
		RawState: req.SourceState,
	})
	if err != nil {
		return nil, err
	}

	// The refresh sets the identity.
	return &tfprotov6.MoveResourceStateResponse{
		TargetState:   upgraded.UpgradedState,
		TargetPrivate: req.SourcePrivate,
		Diagnostics:   upgraded.Diagnostics,
	}, nil
}
