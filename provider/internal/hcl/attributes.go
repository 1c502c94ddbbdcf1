// Package hcl converts between HCL values, as Terraform sends them to the provider, and the
// Go types of the API. All conversions and schemas are derived from the Go types: an
// attribute has the JSON name, the documentation and the type of its field.
//
// Nested attributes such as health have the type dynamic, because Terraform 1.11 silently drops unknown keys of a typed
// one. So this package does the work of a schema. A string is never a boolean, because policies read the plan and a
// provider cannot convert its values. A refresh keeps the types of the state, because Terraform finds sensitive values
// and ignore_changes by paths that tell maps from objects.
package hcl

import "github.com/hashicorp/terraform-plugin-go/tftypes"

// Attributes are the attributes of a resource, a data source or a nested object by name.
type Attributes map[string]tftypes.Value

// GetAttributes returns the attributes of an object or the elements of a map. It returns nil
// if v is null or unknown.
func GetAttributes(v tftypes.Value) Attributes {
	var a map[string]tftypes.Value
	if !IsSet(v) || v.As(&a) != nil {
		return nil
	}

	return a
}

// GetElements returns the elements of a list, set or tuple. It returns nil if v is null or unknown.
func GetElements(v tftypes.Value) []tftypes.Value {
	var elems []tftypes.Value
	if !IsSet(v) || v.As(&elems) != nil {
		return nil
	}

	return elems
}

// IsSet reports whether v is known and not null.
func IsSet(v tftypes.Value) bool { return v.Type() != nil && v.IsKnown() && !v.IsNull() }

// GetString returns a string attribute, or the text of a number or bool. ok is false if it is null or unknown.
func (a Attributes) GetString(name string) (s string, ok bool) {
	if !IsSet(a[name]) {
		return "", false
	}

	return formatScalar(a[name])
}

// GetBool returns a bool attribute, or unset if it is null or unknown.
func (a Attributes) GetBool(name string, unset bool) (b bool) {
	if IsSet(a[name]) && a[name].As(&b) == nil {
		return b
	}

	return unset
}

// NewString returns a string value.
func NewString(s string) tftypes.Value { return tftypes.NewValue(tftypes.String, s) }

// NullString returns a string value that is null.
func NullString() tftypes.Value { return tftypes.NewValue(tftypes.String, nil) }

// UnknownString returns a string value that is known only after apply.
func UnknownString() tftypes.Value { return tftypes.NewValue(tftypes.String, tftypes.UnknownValue) }
