package provider

import (
	"context"
	"encoding/json"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/migrate"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// This file converts the states of earlier builds. They have the schema version 0, like today's, so their shape tells
// whether they are old. Package migrate knows the earlier shapes of specs, and this file those that only Terraform has.

// earlierResourceTypes has the earlier names of resource types, by their current name.
var earlierResourceTypes = map[string]string{"clusterd_node_pool": "clusterd_nodepool"}

// upgradeState returns the JSON of a resource in a state as a value of type t, in today's shape.
func (r *kindResource[O]) upgradeState(raw []byte, t tftypes.Type) (tftypes.Value, error) {
	return hcl.UpgradeState(raw, t.(tftypes.Object), func(attributes []byte) ([]byte, error) {
		upgraded, err := migrate.Upgrade(r.getSpecType(), attributes)
		if err != nil || !r.isNode() {
			return upgraded, err
		}

		return upgradeNodeWait(upgraded)
	})
}

// upgradeNodeWait converts the attribute wait of a node to timeouts.create.
func upgradeNodeWait(attributes []byte) ([]byte, error) {
	var node map[string]any
	if err := json.Unmarshal(attributes, &node); err != nil || node["wait"] == nil {
		return attributes, err
	}

	timeouts, _ := node["timeouts"].(map[string]any)
	if timeouts == nil {
		timeouts = map[string]any{}
	}

	timeouts[operationCreate] = node["wait"]
	node["timeouts"] = timeouts

	return json.Marshal(node)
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
