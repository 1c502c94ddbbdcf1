package provider

import (
	"context"

	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// computedMap is an attribute with a map of strings that the cluster sets.
type computedMap[O api.Any] struct {
	name string
	doc  string
	// value returns the map of a stored object. prior is the map in the plan or the state.
	value func(o O, prior tftypes.Value) tftypes.Value
	// plan returns the map of a planned object. If nothing changes, that is the one in prior.
	plan func(ctx context.Context, r *kindResource[O], c change[O]) tftypes.Value
}

// newStringMap returns a map whose elements are strings.
func newStringMap(elements hcl.Attributes) tftypes.Value {
	return tftypes.NewValue(tftypes.Map{ElementType: tftypes.String}, map[string]tftypes.Value(elements))
}

// newUnknownStringMap returns a map whose keys are known only after apply.
func newUnknownStringMap() tftypes.Value {
	return tftypes.NewValue(tftypes.Map{ElementType: tftypes.String}, tftypes.UnknownValue)
}
