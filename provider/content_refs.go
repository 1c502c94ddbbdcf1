package provider

import (
	"context"

	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// The attribute refs has a reference with the version for each key of a config or secret:
//
//	configs = { LOG_LEVEL = clusterd_config.web.refs["log_level"] } # web/log_level@4f1c09a7d2e6b835
//
// A new version is then a change of the app, which rolls out and back together with its other changes.
const (
	refsAttribute = "refs"
	refsDoc       = "References with the version, by key, for `configs`, `secrets` and `files` of apps and jobs. " +
		"These then get a new version with their own update: the plan shows it, " +
		"and it rolls out and back together with their image. A job without a `schedule` runs again."
)

// newRef returns the attribute ref of a config or secret, which is to mounts what refs is to files. Its value follows
// from the given attributes.
func newRef[O api.Any](derivedFrom ...string) map[string]computedAttribute[O] {
	return map[string]computedAttribute[O]{"ref": {
		doc: "Name with the version, for `mounts` of apps and jobs. " +
			"As with `refs`, these then get a new version with their own update.",
		value:       func(o O) string { return o.GetMeta().Name + "@" + api.VersionOf(o) },
		derivedFrom: derivedFrom,
	}}
}

// newConfigRefs returns the attribute refs of a config. The plan computes it from the data.
func newConfigRefs() *computedMap[*api.Config] {
	value := func(c *api.Config) tftypes.Value { return buildRefs(c, c.Spec.Keys()) }

	return &computedMap[*api.Config]{
		name:  refsAttribute,
		doc:   refsDoc,
		value: value,
		plan: func(_ context.Context, _ *kindResource[*api.Config], c change[*api.Config]) tftypes.Value {
			plan := c.plan
			if !plan["data"].IsKnown() || !plan["binary_data"].IsKnown() {
				return newUnknownStringMap()
			}

			if plan["name"].IsKnown() && plan["data"].IsFullyKnown() && plan["binary_data"].IsFullyKnown() {
				return value(c.planned)
			}

			// The version covers all values, so one unknown value makes every reference unknown. The keys are still
			// known.
			refs := hcl.Attributes{}
			for _, key := range c.planned.Spec.Keys() {
				refs[key] = hcl.UnknownString()
			}

			return newStringMap(refs)
		},
	}
}

// newSecretRefs returns the attribute refs of a secret. For a new version even its keys are unknown,
// because write-only values may differ between plan and apply.
func newSecretRefs() *computedMap[*api.Secret] {
	return &computedMap[*api.Secret]{
		name:  refsAttribute,
		doc:   refsDoc + " A reference reveals nothing about the value.",
		value: func(s *api.Secret) tftypes.Value { return buildRefs(s, s.Effective.Keys) },
		plan: func(_ context.Context, _ *kindResource[*api.Secret], c change[*api.Secret]) tftypes.Value {
			// secretData.plan has run before, and leaves the hash known only if the version stays.
			if hcl.IsSet(c.plan["hash"]) {
				return c.prior[refsAttribute]
			}

			return newUnknownStringMap()
		},
	}
}

// buildRefs returns the references to keys in the version that a config or secret declares.
func buildRefs(o api.Any, keys []string) tftypes.Value {
	version := api.VersionOf(o)

	refs := hcl.Attributes{}
	for _, key := range keys {
		refs[key] = hcl.NewString(api.FormatContentKey(o.GetMeta().Name, key, version))
	}

	return newStringMap(refs)
}
