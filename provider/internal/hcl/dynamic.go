package hcl

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"math/big"
	"reflect"
	"regexp"
	"slices"

	"github.com/hashicorp/terraform-plugin-go/tftypes"
)

// Terraform remembers sensitive values and ignore_changes by path, and a path tells the key of a map from the
// attribute of an object. If a refresh changed one into the other, a password would be printed. So a dynamic
// attribute keeps the type of its prior value, and that type only grows.
//
// The functions in this file work on decoded JSON: nil, string, json.Number, bool, []any and map[string]any.

// encodeDynamic converts an API value to the type of prior, which it widens as far as necessary. Without a
// prior value, the result has the type of a literal in HCL.
func encodeDynamic(src reflect.Value, prior tftypes.Value) tftypes.Value {
	var v any
	if err := unmarshalExactly(mustMarshal(src.Interface()), &v); err != nil {
		panic(err) // it was just marshaled
	}

	return buildValue(v, widenType(prior.Type(), v))
}

// unmarshalExactly is json.Unmarshal with numbers as json.Number, which does not round them.
func unmarshalExactly(text []byte, dst any) error {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()

	return decoder.Decode(dst)
}

func mustMarshal(v any) []byte {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err) // all types of the API can be marshaled
	}

	return text
}

// widenType returns a type that has all paths of t, and holds v and all values that t holds.
func widenType(t tftypes.Type, v any) tftypes.Type {
	if t == nil || t.Is(tftypes.DynamicPseudoType) {
		t = inferType(v)
	}

	if v == nil {
		return t
	}

	// If v has another shape than t (scalar, sequence or mapping), wrap puts its JSON text into a value of that shape.
	// So the type assertions below hold.
	v = wrap(v, t)

	switch t := t.(type) {
	case tftypes.Object:
		attrs := map[string]tftypes.Type{}
		maps.Copy(attrs, t.AttributeTypes)

		for name, attr := range v.(map[string]any) {
			attrs[name] = widenType(attrs[name], attr)
		}

		return tftypes.Object{AttributeTypes: attrs}
	case tftypes.Map:
		elems := v.(map[string]any)
		for _, key := range slices.Sorted(maps.Keys(elems)) {
			t.ElementType = widenType(t.ElementType, elems[key])
		}

		return t
	case tftypes.List, tftypes.Set, tftypes.Tuple:
		return widenSequence(t, v.([]any))
	}

	// A number or bool that no longer fits becomes a string, which can hold every scalar.
	if _, fits := parseScalar(fmt.Sprint(v), t); fits {
		return t
	}

	return tftypes.String
}

// widenSequence is widenType for a list, set or tuple. A list has the paths of the other two.
func widenSequence(t tftypes.Type, elems []any) tftypes.Type {
	switch t := t.(type) {
	case tftypes.List:
		for _, elem := range elems {
			t.ElementType = widenType(t.ElementType, elem)
		}

		return t
	case tftypes.Set:
		// A set sorts its elements and drops duplicates, so the type stays a set only if that leaves elems unchanged.
		// isAscending can tell this only for strings.
		if t.ElementType.Is(tftypes.String) && isAscending(elems) {
			return t
		}
	case tftypes.Tuple:
		// Objects must not become JSON text, in which Terraform would print their sensitive values. Their list is never
		// in a map, whose elements share a type, so its tuple may change its length.
		if len(t.ElementTypes) == len(elems) || slices.ContainsFunc(elems, isObject) {
			types := make([]tftypes.Type, len(elems))
			copy(types, t.ElementTypes)

			for i, elem := range elems {
				types[i] = widenType(types[i], elem)
			}

			return tftypes.Tuple{ElementTypes: types}
		}
	}

	// The set or tuple cannot hold elems. A list of strings holds any old and new elements, even of mixed types:
	// scalars as text, and the others as JSON text (see wrap).
	return tftypes.List{ElementType: tftypes.String}
}

func isObject(v any) bool {
	_, ok := v.(map[string]any)
	return ok
}

// isAscending reports whether a set keeps the order and number of elems. Terraform sorts its strings.
func isAscending(elems []any) bool {
	for i := 1; i < len(elems); i++ {
		if fmt.Sprint(elems[i-1]) >= fmt.Sprint(elems[i]) {
			return false
		}
	}

	return true
}

// inferType returns the type of v as a literal, without the types of its elements.
func inferType(v any) tftypes.Type {
	switch v := v.(type) {
	case nil:
		return tftypes.DynamicPseudoType
	case map[string]any:
		return tftypes.Object{}
	case []any:
		return tftypes.Tuple{ElementTypes: make([]tftypes.Type, len(v))}
	case bool:
		return tftypes.Bool
	case json.Number:
		return tftypes.Number
	}

	return tftypes.String
}

// buildValue converts v to type t, which widenType has returned for it. Attributes that v lacks are null.
func buildValue(v any, t tftypes.Type) tftypes.Value {
	if v == nil {
		return tftypes.NewValue(t, nil)
	}

	switch v := wrap(v, t).(type) {
	case map[string]any:
		elems := map[string]tftypes.Value{}

		if object, ok := t.(tftypes.Object); ok {
			for name, attrType := range object.AttributeTypes {
				elems[name] = buildValue(v[name], attrType)
			}
		} else {
			for key, elem := range v {
				elems[key] = buildValue(elem, t.(tftypes.Map).ElementType)
			}
		}

		return tftypes.NewValue(t, elems)
	case []any:
		elems := make([]tftypes.Value, len(v))
		for i, elem := range v {
			elems[i] = buildValue(elem, getElementType(t, i))
		}

		return tftypes.NewValue(t, elems)
	default:
		scalar, _ := parseScalar(fmt.Sprint(v), t)
		return tftypes.NewValue(t, scalar)
	}
}

// getElementType returns the type of element i of a list, set or tuple.
func getElementType(t tftypes.Type, i int) tftypes.Type {
	switch t := t.(type) {
	case tftypes.List:
		return t.ElementType
	case tftypes.Set:
		return t.ElementType
	}

	return t.(tftypes.Tuple).ElementTypes[i]
}

// numberPattern matches numbers in the notation of formatScalar. Text such as 007 or 1.10 must stay a string, because
// it would read back differently from a number. So would a very long number, which is rounded. 19 digits on each side
// of the point are enough for every int64, and well within numberPrecision.
var numberPattern = regexp.MustCompile(`^(0|-?[1-9][0-9]{0,18})(\.[0-9]{0,18}[1-9])?$`)

// numberPrecision is the precision of Terraform's numbers, in bits.
const numberPrecision = 512

// parseScalar is the reverse of formatScalar. ok is false if no value of type t has this text.
func parseScalar(text string, t tftypes.Type) (scalar any, ok bool) {
	switch {
	case t.Is(tftypes.Bool):
		return text == "true", text == "true" || text == "false"
	case t.Is(tftypes.Number):
		if !numberPattern.MatchString(text) {
			return nil, false
		}

		return new(big.Float).SetPrec(numberPrecision).SetString(text)
	}

	return text, true
}

// shape is what no conversion of a value can change.
type shape int

const (
	scalarShape   shape = iota
	sequenceShape       // list, set or tuple
	mappingShape        // map or object
)

func getShape(t tftypes.Type) shape {
	switch t.(type) {
	case tftypes.List, tftypes.Set, tftypes.Tuple:
		return sequenceShape
	case tftypes.Map, tftypes.Object:
		return mappingShape
	}

	return scalarShape
}

// getFieldShape returns the shape of an API type.
func getFieldShape(t reflect.Type) shape {
	switch kind := indirect(t).Kind(); {
	case indirect(t) == timeType:
		return scalarShape
	case kind == reflect.Slice:
		return sequenceShape
	case kind == reflect.Map, kind == reflect.Struct:
		return mappingShape
	}

	return scalarShape
}

// wrapped is the JSON text of a value that has another shape than its type.
type wrapped string

// wrap returns v in the shape of t. All elements of a map have one type, so a list that was added to a
// map(string) outside of Terraform can be in the state only as JSON text.
func wrap(v any, t tftypes.Type) any {
	if getShape(inferType(v)) == getShape(t) {
		return v
	}

	// A nested type, such as a list of lists, wraps v once per level. It is encoded only once, as unwrap expects.
	text, isWrapped := v.(wrapped)
	if !isWrapped {
		text = wrapped(mustMarshal(v))
	}

	switch getShape(t) {
	case sequenceShape:
		return []any{text}
	case mappingShape:
		return map[string]any{"json": text}
	default:
		return text
	}
}

// unwrap stores in dst the value that wrap has turned into v.
func unwrap(v tftypes.Value, dst reflect.Value) error {
	var text []byte

	err := tftypes.Walk(v, func(_ *tftypes.AttributePath, leaf tftypes.Value) (bool, error) {
		if IsSet(leaf) {
			s, _ := formatScalar(leaf)
			text = append(text, s...)
		}

		return true, nil
	})
	if err != nil {
		return err
	}

	return json.Unmarshal(text, dst.Addr().Interface())
}

// hasPaths reports whether the paths into config also lead into state, where both have a value.
// They do not if one has a map where the other has an object, or if only state has a set.
func hasPaths(state, config tftypes.Value) bool {
	if !IsSet(state) || !IsSet(config) {
		return true
	}

	if state.Type().Is(tftypes.Set{}) {
		return config.Type().Is(tftypes.Set{})
	}

	listed := GetElements(state)
	for i, elem := range GetElements(config) {
		if i < len(listed) && !hasPaths(listed[i], elem) {
			return false
		}
	}

	// The types are compared inside the loop, because an empty config has no paths and therefore fits both a map and an
	// object.
	elems := GetAttributes(state)
	for key, elem := range GetAttributes(config) {
		if state.Type().Is(tftypes.Map{}) != config.Type().Is(tftypes.Map{}) || !hasPaths(elems[key], elem) {
			return false
		}
	}

	return true
}
