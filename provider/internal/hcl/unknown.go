package hcl

import (
	"slices"

	"github.com/hashicorp/terraform-plugin-go/tftypes"
)

// AssumeUnchanged returns a planned value whose unknown parts are those of the prior one, which may be null or the zero
// value. A partly unknown map loses all entries that end up null: new keys with unknown values, and known nulls, too.
func AssumeUnchanged(planned, prior tftypes.Value) tftypes.Value {
	if planned.IsFullyKnown() {
		return planned
	}

	// A list of objects is taken apart, so that an unknown value of one init container hides no other change.
	if elems := slices.Clone(GetElements(planned)); len(elems) > 0 && getShape(elems[0].Type()) == mappingShape {
		priorElems := make([]tftypes.Value, len(elems))
		copy(priorElems, GetElements(prior))

		for i := range elems {
			elems[i] = AssumeUnchanged(elems[i], priorElems[i])
		}

		return tftypes.NewValue(planned.Type(), elems)
	}

	var parts, priorParts map[string]tftypes.Value

	// As fails unless the value is a map or an object. Anything else is replaced as a whole.
	if !planned.IsKnown() || planned.As(&parts) != nil {
		// The result must have the planned type. That of a dynamic attribute follows its value, so it may have changed.
		if !IsSet(prior) || !prior.Type().Equal(planned.Type()) {
			return tftypes.NewValue(planned.Type(), nil)
		}

		return prior
	}

	if IsSet(prior) {
		_ = prior.As(&priorParts) // on failure there are no prior parts; the recursion checks each part's type
	}

	assumed := map[string]tftypes.Value{}

	for name, part := range parts {
		if value := AssumeUnchanged(part, priorParts[name]); !value.IsNull() || !planned.Type().Is(tftypes.Map{}) {
			assumed[name] = value
		}
	}

	return tftypes.NewValue(planned.Type(), assumed)
}
