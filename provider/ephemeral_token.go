package provider

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/ephemeral"
	"github.com/hashicorp/terraform-plugin-framework/ephemeral/schema"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// tokenTTL is the default lifetime of the token of a run. Longer runs renew it. It is short,
// because Terraform does not always close ephemeral resources after an error.
const tokenTTL = api.Duration("5m")

// ephemeralToken is the ephemeral resource clusterd_token: a token that exists only during a
// run and is not stored on disk.
type ephemeralToken struct{ tokenCreator }

// tokenCreator has the cluster in which an ephemeral resource creates its tokens.
type tokenCreator struct{ cluster *cluster }

// EphemeralResources satisfies provider.ProviderWithEphemeralResources.
func (*clusterdProvider) EphemeralResources(context.Context) []func() ephemeral.EphemeralResource {
	return []func() ephemeral.EphemeralResource{
		func() ephemeral.EphemeralResource { return &ephemeralToken{} },
		func() ephemeral.EphemeralResource { return &ephemeralJoinToken{} },
	}
}

// tokenModel has the attributes of clusterd_token.
type tokenModel struct {
	Roles       types.List   `tfsdk:"roles"`
	TTL         types.String `tfsdk:"ttl"`
	Description types.String `tfsdk:"description"`
	Name        types.String `tfsdk:"name"`
	Token       types.String `tfsdk:"token"`
}

// openToken is the private data for Renew and Close.
type openToken struct {
	Name string       `json:"name"`
	TTL  api.Duration `json:"ttl"`
}

const openTokenKey = "token"

func (*ephemeralToken) Metadata(_ context.Context, req ephemeral.MetadataRequest, resp *ephemeral.MetadataResponse) {
	resp.TypeName = req.ProviderTypeName + "_token"
}

func (*ephemeralToken) Schema(_ context.Context, _ ephemeral.SchemaRequest, resp *ephemeral.SchemaResponse) {
	resp.Schema = schema.Schema{
		MarkdownDescription: "Creates a token for one run of Terraform. Plan and state do not contain it. " +
			"It is revoked at the end of the run; after a failed run it expires after `ttl`. " +
			"You can only grant permissions that you have.",
		Attributes: map[string]schema.Attribute{
			"roles": schema.ListAttribute{
				Required:    true,
				ElementType: types.StringType,
				MarkdownDescription: "Roles whose permissions the token gets. To grant a role in one namespace, " +
					"write `shop/deployer`. A role that can write in all namespaces needs such a prefix, so write " +
					"`*/deployer` to grant it everywhere.",
			},
			"ttl": schema.StringAttribute{
				Optional: true,
				MarkdownDescription: "Lifetime of the token after a failed run. Longer runs renew it. Default: `" +
					string(tokenTTL) + "`.",
			},
			"description": schema.StringAttribute{Optional: true, MarkdownDescription: "Purpose of the token."},
			"name": schema.StringAttribute{
				Computed:            true,
				MarkdownDescription: "Name of the token in the cluster.",
			},
			"token": schema.StringAttribute{
				Computed:            true,
				Sensitive:           true,
				MarkdownDescription: "The bearer token.",
			},
		},
	}
}

func (e *tokenCreator) Configure(_ context.Context, req ephemeral.ConfigureRequest, _ *ephemeral.ConfigureResponse) {
	if c, ok := req.ProviderData.(*cluster); ok {
		e.cluster = c
	}
}

// ValidateConfig satisfies ephemeral.EphemeralResourceWithValidateConfig.
func (*ephemeralToken) ValidateConfig(
	ctx context.Context, req ephemeral.ValidateConfigRequest, resp *ephemeral.ValidateConfigResponse,
) {
	var m tokenModel
	resp.Diagnostics.Append(req.Config.Get(ctx, &m)...)
	checkTTL(m.TTL, &resp.Diagnostics)
}

// requireClient adds an error if the provider has no cluster.
func (c *cluster) requireClient(diags *diag.Diagnostics) {
	if !c.hasClient() {
		diags.AddError(
			"The cluster is not known yet",
			"A token can be created only when the provider's address, token and CA certificate are known. "+
				"First apply the resources that create the cluster.",
		)
	}
}

// checkTTL adds an error if ttl is not a valid lifetime.
func checkTTL(ttl types.String, diags *diag.Diagnostics) {
	if d := api.Duration(ttl.ValueString()); d != "" && d.D() < time.Minute {
		diags.AddAttributeError(path.Root("ttl"), "Invalid ttl",
			fmt.Sprintf("Must be a duration of at least 1m, such as 15m or 1h, got %q.", d))
	}
}

// Open creates the token.
func (e *ephemeralToken) Open(ctx context.Context, req ephemeral.OpenRequest, resp *ephemeral.OpenResponse) {
	var m tokenModel
	resp.Diagnostics.Append(req.Config.Get(ctx, &m)...)

	var roles []string
	resp.Diagnostics.Append(m.Roles.ElementsAs(ctx, &roles, false)...)
	e.cluster.requireClient(&resp.Diagnostics)

	if resp.Diagnostics.HasError() {
		return
	}

	token := pki.NewUserTokenFor("terraform")
	open := openToken{Name: token.ID, TTL: cmp.Or(api.Duration(m.TTL.ValueString()), tokenTTL)}

	_, err := client.Of(e.cluster.client, api.Tokens).Create(ctx, &api.Token{
		Meta: api.Meta{Name: token.ID},
		Spec: api.TokenSpec{
			Roles:       roles,
			Hash:        token.Hash(),
			Description: m.Description.ValueString(),
			ExpiresAt:   api.Now().Add(open.TTL.D()),
		},
	})
	if err != nil {
		resp.Diagnostics.AddAttributeError(path.Root("roles"), "Cannot create a token", toSentence(err.Error()))
		return
	}

	private, err := json.Marshal(open)
	if err != nil {
		resp.Diagnostics.AddError("Cannot store the name of the token", err.Error())
		return
	}

	resp.Diagnostics.Append(resp.Private.SetKey(ctx, openTokenKey, private)...)

	// Renew at half of the lifetime, so that a slow renewal still comes before the expiry.
	resp.RenewAt = time.Now().Add(open.TTL.D() / 2)

	m.Name = types.StringValue(token.ID)
	m.Token = types.StringValue(token.Reveal())
	resp.Diagnostics.Append(resp.Result.Set(ctx, m)...)
}

// Renew extends the lifetime of the token.
func (e *ephemeralToken) Renew(ctx context.Context, req ephemeral.RenewRequest, resp *ephemeral.RenewResponse) {
	open := readOpenToken(ctx, req.Private, &resp.Diagnostics)
	if resp.Diagnostics.HasError() {
		return
	}

	tokens := client.Of(e.cluster.client, api.Tokens)

	o, err := tokens.Get(ctx, "", open.Name)
	if err == nil {
		o.Spec.ExpiresAt = api.Now().Add(open.TTL.D())
		_, err = tokens.Replace(ctx, o, o.Meta.Generation)
	}

	switch {
	case err == nil:
		resp.RenewAt = time.Now().Add(open.TTL.D() / 2)
	case api.IsTransient(err), api.Is(err, api.Precondition): // after an error, Terraform would never try again
		resp.RenewAt = time.Now().Add(open.TTL.D() / 20)
	default:
		resp.Diagnostics.AddError("Cannot renew token "+open.Name, toSentence(err.Error()))
	}
}

// Close revokes the token.
func (e *ephemeralToken) Close(ctx context.Context, req ephemeral.CloseRequest, resp *ephemeral.CloseResponse) {
	open := readOpenToken(ctx, req.Private, &resp.Diagnostics)
	if resp.Diagnostics.HasError() {
		return
	}

	// Tokens have no namespace, and the empty UID matches any token with this name.
	err := client.Of(e.cluster.client, api.Tokens).Delete(ctx, "", open.Name, "")
	if err != nil && !api.Is(err, api.NotFound) {
		resp.Diagnostics.AddWarning(
			"Cannot revoke token "+open.Name,
			toSentence(err.Error())+" It expires in at most "+string(open.TTL)+
				". To revoke it now: clusterd delete token "+open.Name,
		)
	}
}

// readOpenToken returns the private data that Open stored.
func readOpenToken(ctx context.Context, private privateData, diags *diag.Diagnostics) (open openToken) {
	b, more := private.GetKey(ctx, openTokenKey)
	diags.Append(more...)

	if err := json.Unmarshal(b, &open); err != nil {
		diags.AddError("Cannot read the name of the token", err.Error())
	}

	return open
}
