package provider

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// newToken returns clusterd_token, a long-lived token for programs outside the cluster.
//
//	resource "clusterd_token" "ci" {
//	  name      = "ci"
//	  roles     = ["shop/deployer"]
//	  secret_wo = ephemeral.random_password.ci.result
//	}
//
// The configuration provides the secret, so the same run can store it where it is used.
// Plan, state and cluster have only its hash.
func newToken() resource.Resource {
	return &kindResource[*api.Token]{
		kind: api.Tokens,
		// These fields are only for join tokens and have no attributes.
		hclNames: map[string]string{"name": "-", "max_uses": "-"},
		options: map[string]schema.Attribute{
			"role": schema.StringAttribute{
				Optional: true,
				MarkdownDescription: "`" + api.RoleAdmin +
					"` for all permissions. Omit it if `roles` is set. For tokens with which machines join, use the ephemeral resource `clusterd_join_token`.",
			},
			secretWO: schema.StringAttribute{
				Optional:            true,
				WriteOnly:           true,
				MarkdownDescription: "Secret of the token, which is `ct_NAME_SECRET`: 40 to 128 random letters and digits, for example from a password generator. Plan, state and cluster store only its hash. Each plan detects a new secret, which replaces the previous one immediately. Required for a new token; an imported token keeps its secret if this is omitted. Requires Terraform 1.11.",
			},
			secretWO + "_version": schema.NumberAttribute{
				Optional:            true,
				MarkdownDescription: "Any number. If it is set, the secret is updated only when the number changes. Use it for secrets that differ on every run.",
			},
			"hash": schema.StringAttribute{
				Computed:            true,
				MarkdownDescription: "SHA-256 hash of the secret, in hexadecimal.",
			},
		},
		writeOnly:     tokenSecret{},
		checkOptions:  checkUserToken,
		validatedWith: map[string][]string{"role": {"roles"}, "roles": {"role"}},
	}
}

const secretWO = "secret_wo"

// checkUserToken rejects roles of join tokens and invalid secrets.
func checkUserToken(v hcl.Attributes) (errs []hcl.AttributeError) {
	if role, ok := v.GetString("role"); ok && role != api.RoleAdmin {
		errs = append(errs, hcl.AttributeError{
			Path: path.Root("role"),
			Message: fmt.Sprintf(
				"must be %s or omitted, got %q; for tokens with which machines join, use the ephemeral resource clusterd_join_token",
				api.RoleAdmin, role,
			),
		})
	}

	if secret, ok := v.GetString(secretWO); ok {
		if err := pki.CheckSecret(secret); err != nil {
			errs = append(errs, hcl.AttributeError{Path: path.Root(secretWO), Message: err.Error()})
		}
	}

	return errs
}

// tokenSecret handles the secret of a token, of which the cluster stores only a hash.
type tokenSecret struct{}

// plan keeps the hash if the secret has not changed.
//
//nolint:unused // used as a hidden; the linter does not follow it through generics
func (tokenSecret) plan(
	_ context.Context, _ *kindResource[*api.Token], plan, prior, config hcl.Attributes, diags *diag.Diagnostics,
) {
	was, stays := prior.GetString("hash")
	stays = stays && plan["name"].Equal(prior["name"])
	if version := secretWO + "_version"; hcl.IsSet(config[version]) && hcl.IsSet(prior[version]) {
		stays = stays && config[version].Equal(prior[version])
	} else {
		secret, known := config.GetString(secretWO)
		stays = stays && (config[secretWO].IsNull() || known && pki.HashSecret(secret) == was)
	}

	plan["hash"] = tftypes.NewValue(tftypes.String, tftypes.UnknownValue)
	if stays {
		plan["hash"] = prior["hash"]
	} else if config[secretWO].IsNull() {
		addAttributeError(hcl.AttributeError{Path: path.Root(secretWO), Reason: api.ReasonRequired}, diags)
	}

	if ends, ok := plan.GetString("expires_at"); ok && prior == nil {
		if t, err := time.Parse(time.RFC3339, ends); err == nil && !t.After(time.Now()) {
			addAttributeError(
				hcl.AttributeError{
					Path:    path.Root("expires_at"),
					Message: fmt.Sprintf("must be in the future, got %s", ends),
				},
				diags,
			)
		}
	}
}

// complete adds the hash of the secret.
//
//nolint:unused // used as a hidden; the linter does not follow it through generics
func (tokenSecret) complete(o *api.Token, plan, _, config hcl.Attributes) {
	if secret, ok := config.GetString(secretWO); ok && !hcl.IsSet(plan["hash"]) {
		o.Spec.Hash = pki.HashSecret(secret)
	}
}
