package provider

import (
	"context"

	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/planmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/stringplanmodifier"
	"github.com/hashicorp/terraform-plugin-framework/types"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/cloudinit"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// The user data of a pool starts machines for years, so its version follows the cluster. Its token stays then, because
// the running machines need it to join again.

func replaceUnlessPool(
	_ context.Context, req planmodifier.StringRequest, resp *stringplanmodifier.RequiresReplaceIfFuncResponse,
) {
	resp.RequiresReplace = hcl.GetAttributes(req.State.Raw)["pool"].IsNull()
}

// planPoolVersion plans the version of the cluster. If that is unknown, a later plan catches up.
func (r *joinResource) planPoolVersion(ctx context.Context, plan hcl.Attributes) {
	var servers []*api.Server

	_ = r.cluster.callForPlan(ctx, func(ctx context.Context) (err error) {
		servers, _, err = client.Of(r.cluster.client, api.Servers).List(ctx, "", nil)
		return err
	})

	planned, _ := plan.GetString("version")
	if _, version := findLeader(servers); version != "" && version != planned {
		plan["version"] = tftypes.NewValue(tftypes.String, version)
		plan["user_data"] = hcl.UnknownString()
	}
}

// readPoolToken forgets a resource whose token was revoked, so that the plan creates one with which machines can join.
func (r *joinResource) readPoolToken(ctx context.Context, state hcl.Attributes, resp *resource.ReadResponse) {
	name, _ := state.GetString("id")

	err := r.cluster.callForPlan(ctx, func(ctx context.Context) error {
		_, err := client.Of(r.cluster.client, api.Tokens).Get(ctx, "", name)
		return err
	})
	if api.Is(err, api.NotFound) {
		resp.State.RemoveResource(ctx)
	} else if err != nil {
		resp.Diagnostics.AddWarning("Cannot check join token "+name, toSentence(err.Error()))
	}
}

// Update changes the version of a pool. Otherwise only the sensitivity of an argument can change without a replacement.
func (*joinResource) Update(ctx context.Context, req resource.UpdateRequest, resp *resource.UpdateResponse) {
	var m joinResourceModel
	resp.Diagnostics.Append(req.State.Get(ctx, &m)...)

	version, _ := hcl.GetAttributes(req.Plan.Raw).GetString("version")

	if m.Pool.IsNull() {
		return
	}

	userData, err := cloudinit.ReplaceVersion(m.UserData.ValueString(), m.Version.ValueString(), version)
	if err != nil {
		resp.Diagnostics.AddError("Cannot change the version in the user data", toSentence(err.Error()))
		return
	}

	m.Version = types.StringValue(version)
	m.UserData = types.StringValue(userData)
	resp.Diagnostics.Append(resp.State.Set(ctx, m)...)
}
