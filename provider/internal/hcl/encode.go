package hcl

import (
	"bytes"
	"encoding/json"
	"reflect"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
)

// EncodeFields converts the fields of src, a pointer to an API struct, to attributes of the
// given types. It skips fields without a type. It keeps equivalent values of prior, because
// Terraform distinguishes values that are equal to the API: env = {} and no env, or 80
// and "80".
func EncodeFields(src any, types map[string]tftypes.Type, prior Attributes) Attributes {
	return encodeFields(reflect.ValueOf(src).Elem(), types, prior)
}

func encodeFields(src reflect.Value, types map[string]tftypes.Type, prior Attributes) Attributes {
	out := Attributes{}
	for _, f := range listFields(src.Type()) {
		v := src.FieldByIndex(f.index)

		// For a list with the JSON option omitzero, the API tells an empty list from none, so [] must not become null.
		isEmptyKept := f.keepsEmpty && !v.IsNil()

		switch {
		case types[f.name] == nil: // write-only, or an attribute with another name
		case f.omitEmpty && !isEmptyKept:
			out[f.name] = encodeOptional(v, types[f.name], prior[f.name])
		case isEquivalent(prior[f.name], v):
			out[f.name] = prior[f.name]
		default:
			out[f.name] = encodeAttribute(v, types[f.name], prior[f.name])
		}
	}

	return out
}

// EncodeMap converts a map to type t. An empty map is null. An equivalent prior value is kept.
func EncodeMap(src map[string]string, t tftypes.Type, prior tftypes.Value) tftypes.Value {
	return encodeOptional(reflect.ValueOf(src), t, prior)
}

// encodeOptional converts a value that is null if it is empty.
func encodeOptional(src reflect.Value, t tftypes.Type, prior tftypes.Value) tftypes.Value {
	switch {
	case isEquivalent(prior, src):
		return prior
	case !isEmpty(src):
		return encodeAttribute(src, t, prior)
	case prior.Type() != nil && prior.IsNull():
		return prior // the null of a variable has the type of the variable
	}

	return tftypes.NewValue(t, nil)
}

// isEquivalent reports whether the HCL value v decodes to want.
func isEquivalent(v tftypes.Value, want reflect.Value) bool {
	if !IsSet(v) {
		return false
	}

	d := &Decoder{Lenient: true}
	have := reflect.New(want.Type()).Elem()
	d.decode(v, have, path.Empty())

	return len(d.Unknown) == 0 && len(d.Errors) == 0 && isEqualJSON(have, want)
}

// isEqualJSON reports whether two values are equal in the JSON of the API.
func isEqualJSON(a, b reflect.Value) bool {
	if isEmpty(a) && isEmpty(b) {
		return true
	}

	jsonA, errA := json.Marshal(a.Interface())
	jsonB, errB := json.Marshal(b.Interface())

	return errA == nil && errB == nil && bytes.Equal(jsonA, jsonB)
}

// encodeAttribute converts an API value to an attribute of type t, in which it replaces prior.
func encodeAttribute(src reflect.Value, t tftypes.Type, prior tftypes.Value) tftypes.Value {
	if t.Is(tftypes.DynamicPseudoType) {
		return encodeDynamic(src, prior)
	}

	return encode(src, t)
}

// encode converts an API value to type t, which is not dynamic.
func encode(src reflect.Value, t tftypes.Type) tftypes.Value {
	if at, ok := src.Interface().(time.Time); ok {
		return NewString(at.UTC().Format(time.RFC3339Nano))
	}

	switch src.Kind() {
	case reflect.Pointer:
		if src.IsNil() {
			return tftypes.NewValue(t, nil)
		}

		return encode(src.Elem(), t)
	case reflect.String:
		return NewString(src.String())
	case reflect.Bool:
		return tftypes.NewValue(tftypes.Bool, src.Bool())
	case reflect.Int:
		return tftypes.NewValue(tftypes.Number, src.Int())
	case reflect.Slice:
		return encodeList(src, t.(tftypes.List))
	case reflect.Map:
		return encodeMap(src, t.(tftypes.Map))
	case reflect.Struct:
		attrs := encodeFields(src, t.(tftypes.Object).AttributeTypes, nil)
		return tftypes.NewValue(t, map[string]tftypes.Value(attrs))
	}

	panic("encode: unsupported type " + src.Type().String()) // BuildAttributes rejects such a field first
}

func encodeList(src reflect.Value, t tftypes.List) tftypes.Value {
	elems := make([]tftypes.Value, src.Len())
	for i := range elems {
		elems[i] = encode(src.Index(i), t.ElementType)
	}

	return tftypes.NewValue(t, elems)
}

func encodeMap(src reflect.Value, t tftypes.Map) tftypes.Value {
	elems := map[string]tftypes.Value{}
	for key, elem := range src.Seq2() {
		elems[key.String()] = encode(elem, t.ElementType)
	}

	return tftypes.NewValue(t, elems)
}

// isEmpty reports whether encoding/json omits v with omitempty or omitzero.
func isEmpty(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.Map, reflect.Slice:
		return v.Len() == 0
	case reflect.Struct:
		return v.Type() == timeType && v.IsZero()
	}

	return v.IsZero()
}
