package provider

import (
	"context"
	"maps"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// newSecret returns clusterd_secret:
//
//	resource "clusterd_secret" "db" {
//	  name     = "db"
//	  data_wo  = { url = var.database_url }
//	  generate = { password = { length = 40 } }
//	}
//
// Plan and state do not contain the values, only the hash of their version. The provider asks
// the cluster whether the configured values are different, because only the cluster can
// compute the hash.
func newSecret() resource.Resource {
	return &kindResource[*api.Secret]{
		kind: api.Secrets,
		// "-" means no attribute.
		hclNames: map[string]string{"data": dataWO, "binary_data": binaryDataWO, "keys": "-", "key_versions": "-"},
		options: map[string]schema.Attribute{
			"wait": waitForApps,
			dataWO: schema.MapAttribute{
				Optional:    true,
				WriteOnly:   true,
				ElementType: types.StringType,
				MarkdownDescription: "The secret's values, by key. Keys that you do not list are removed. The " +
					"values never appear in the plan or state, but each plan detects if they differ from the values " +
					"in the cluster. To set the values with `clusterd secret set` instead, omit both `data_wo` and " +
					"`binary_data_wo`. Requires Terraform 1.11.",
			},
			binaryDataWO: schema.MapAttribute{
				Optional:    true,
				WriteOnly:   true,
				ElementType: types.StringType,
				MarkdownDescription: "Binary values by key, as base64 text, such as `filebase64(\"key.jks\")`. " +
					"Containers get the decoded bytes as files. They cannot use them in environment variables. " +
					"`data_wo` and `binary_data_wo` are always written together, even if only one of them changes.",
			},
			dataWOVersion: schema.NumberAttribute{
				Optional: true,
				MarkdownDescription: "Any number. If it is set, `data_wo` and `binary_data_wo` are written only when " +
					"the number changes. Use it for values that differ on every run.",
			},
			"hash": schema.StringAttribute{
				Computed:            true,
				MarkdownDescription: "Identifies the version of the values without revealing them.",
			},
		},
		writeOnly:   secretData{},
		computed:    newRef[*api.Secret]("name", "hash"),
		computedMap: newSecretRefs(),
		follow:      followApps[*api.Secret],
		findDelay:   findLongestPromotionDelay[*api.Secret],
	}
}

const (
	dataWO        = "data_wo"
	binaryDataWO  = "binary_data_wo"
	dataWOVersion = "data_wo_version"
)

// secretData handles the values of a secret, which a plan must not contain.
type secretData struct{}

// plan keeps the hash if neither the values nor generate have changed. Otherwise it leaves the hash unknown, which
// makes Terraform plan a new version.
//
//nolint:unused // used as a writeOnlyHandler; the linter does not follow it through generics
func (secretData) plan(
	ctx context.Context, r *kindResource[*api.Secret], plan, prior, config hcl.Attributes, diags *diag.Diagnostics,
) {
	plan["hash"] = hcl.UnknownString()

	previous, _ := r.readObject(prior)
	secret, dec := r.readObject(config)
	secret.Meta.Namespace = previous.Meta.Namespace // the configuration may omit it; isNew detects a change

	isRenamed := prior != nil && previous.Meta.Name != secret.Meta.Name && plan["namespace"].Equal(prior["namespace"])
	if isRenamed && plan["name"].IsKnown() && len(secret.Spec.Generate) > 0 && r.cluster.hasClient() {
		checkSecretRename(ctx, r.cluster, previous, secret, diags)
	}

	isNew := prior == nil || previous.Meta.Name != secret.Meta.Name || !plan["namespace"].Equal(prior["namespace"])
	if isNew || !hcl.IsSet(prior["hash"]) || !config["generate"].IsFullyKnown() {
		return
	}

	if !maps.EqualFunc(previous.Spec.Generate, secret.Spec.Generate, api.Generate.Same) {
		return
	}

	if keepsData(prior, config) {
		plan["hash"] = prior["hash"]
		return
	}

	canCompare := len(dec.Unknown) == 0 && r.cluster.hasClient()
	if !canCompare || compareVersion(dataWOVersion, prior, config) != versionUnset {
		return
	}

	// A dry run returns the hash of the configured values. If it does not, the plan must have an update: Terraform does
	// not call the provider for a resource without one, so the apply of a saved plan could not compare them either.
	switch stored, err := r.dryRun(ctx, secret); {
	case api.BlockerOf(err) != nil:
		return // the values are new, because only new ones can be blocked by the quota; checkWrite reports that
	case err != nil:
		r.addPlanError(diags, err)
	case stored.Spec.Hash == "":
		diags.AddWarning("The values of "+r.formatObject(&previous.Meta)+" were not compared",
			"The token may only plan this secret, and a comparison would let it guess the values. "+
				"So this plan shows a new version, also in the apps and jobs that use its refs. "+
				"An apply changes them only if the values differ. To see only real changes, set data_wo_version.")

		return
	case stored.Spec.Hash != previous.Spec.Hash:
		return
	}

	plan["hash"] = prior["hash"]
}

// keepsData reports whether an existing secret keeps its stored data, whatever values the configuration has.
func keepsData(prior, config hcl.Attributes) bool {
	omitsData := config[dataWO].IsNull() && config[binaryDataWO].IsNull()
	return omitsData || compareVersion(dataWOVersion, prior, config) == versionSame
}

// versionChange is what the version of a write-only attribute decides about it.
type versionChange int

const (
	versionUnset   versionChange = iota // the values decide, because the state or the configuration has no version
	versionSame                         // the stored values stay
	versionChanged                      // the values are written; also if the version is not known yet
)

// compareVersion compares the attribute with the version of write-only values.
func compareVersion(name string, prior, config hcl.Attributes) versionChange {
	switch {
	case !hcl.IsSet(prior[name]) || config[name].IsNull():
		return versionUnset
	case config[name].Equal(prior[name]):
		return versionSame
	}

	return versionChanged
}

// complete adds the configured values to o during apply, if the plan has left the hash unknown for a new version.
func (secretData) complete(o *api.Secret, plan, prior, config hcl.Attributes) {
	if hcl.IsSet(plan["hash"]) {
		return // the version stays
	}

	o.Spec.Hash = ""

	if keepsData(prior, config) {
		return // a write that omits the values keeps the stored ones, and changes only generated values
	}

	dec := &hcl.Decoder{}
	dec.Decode(config[dataWO], &o.Spec.Data, path.Root(dataWO))
	dec.Decode(config[binaryDataWO], &o.Spec.BinaryData, path.Root(binaryDataWO))
}
