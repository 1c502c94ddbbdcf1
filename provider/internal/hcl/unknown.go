package hcl

import "github.com/hashicorp/terraform-plugin-go/tftypes"

// AssumeUnchanged returns a planned value whose unknown parts are those of the prior one, which may be null or the zero
// value. A map loses new keys with unknown values. A list counts as a whole.
func AssumeUnchanged(planned, prior tftypes.Value) tftypes.Value {
	if planned.IsFullyKnown() {
		return planned
	}

	var parts, priorParts map[string]tftypes.Value

	if !planned.IsKnown() || planned.As(&parts) != nil {
		if !IsSet(prior) || !prior.Type().Equal(planned.Type()) {
			return tftypes.NewValue(planned.Type(), nil)
		}

		return prior
	}

	if IsSet(prior) {
		_ = prior.As(&priorParts) // it has the type of the planned value
	}

	assumed := map[string]tftypes.Value{}

	for name, part := range parts {
		if value := AssumeUnchanged(part, priorParts[name]); !value.IsNull() || !planned.Type().Is(tftypes.Map{}) {
			assumed[name] = value
		}
	}

	return tftypes.NewValue(planned.Type(), assumed)
}
