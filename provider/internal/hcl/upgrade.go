package hcl

import (
	"bytes"
	"encoding/json"
	"maps"
	"reflect"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
)

// UpgradeState decodes the JSON of a resource in a Terraform state as type t, and lets upgrade change its dynamic
// attributes. upgrade gets and returns a JSON object as the API has it: without types, and without nulls.
func UpgradeState(raw []byte, t tftypes.Object, upgrade func([]byte) ([]byte, error)) (tftypes.Value, error) {
	// Like the framework, drop the attributes of the state that the schema no longer has.
	state, err := tfprotov6.RawState{JSON: raw}.UnmarshalWithOpts(t, tfprotov6.UnmarshalOpts{
		ValueFromJSONOpts: tftypes.ValueFromJSONOpts{IgnoreUndefinedAttributes: true},
	})
	if err != nil {
		return state, err
	}

	stored, err := readDynamicAttributes(raw, t)
	if err != nil {
		return state, err
	}

	before := mustMarshal(stored)

	after, err := upgrade(before)
	if err != nil || bytes.Equal(before, after) {
		return state, err
	}

	var upgraded map[string]any
	if err := unmarshalExactly(after, &upgraded); err != nil {
		return state, err
	}

	attrs := maps.Clone(GetAttributes(state))

	for name, old := range stored {
		if v := upgraded[name]; !reflect.DeepEqual(v, old) {
			attrs[name] = buildValue(v, widenType(fitType(attrs[name].Type(), v), v))
		}
	}

	return tftypes.NewValue(t, map[string]tftypes.Value(attrs)), nil
}

// readDynamicAttributes returns the values of the dynamic attributes in the JSON of a resource, which has each of
// them as {"value": …, "type": …}.
func readDynamicAttributes(raw []byte, t tftypes.Object) (map[string]any, error) {
	var all map[string]json.RawMessage
	if err := json.Unmarshal(raw, &all); err != nil {
		return nil, err
	}

	values := map[string]any{}

	for name, attrType := range t.AttributeTypes {
		if !attrType.Is(tftypes.DynamicPseudoType) || all[name] == nil {
			continue
		}

		var typed struct{ Value any }
		if err := unmarshalExactly(all[name], &typed); err != nil {
			return nil, err
		}

		values[name] = typed.Value
	}

	removeNulls(values)

	return values, nil
}

// removeNulls removes the null members of all objects in v. A variable with optional attributes has many.
func removeNulls(v any) {
	switch v := v.(type) {
	case map[string]any:
		maps.DeleteFunc(v, func(_ string, member any) bool { return member == nil })

		for _, member := range v {
			removeNulls(member)
		}
	case []any:
		for _, elem := range v {
			removeNulls(elem)
		}
	}
}

// fitType returns the type t of a value for its upgraded value v. The parts that have another type in v become
// dynamic, so that widenType infers them. Maps stay maps, because a plan shows a change where the state has an object
// and the configuration a map, see KeepEquivalentQuantities.
func fitType(t tftypes.Type, v any) tftypes.Type {
	switch v := v.(type) {
	case nil:
		return t
	case []any:
		if getShape(t) == mappingShape {
			return fitNamedList(t, v)
		}
	case map[string]any:
		return fitMapping(t, v)
	}

	if getShape(t) == sequenceShape || inferType(v).Equal(t) {
		return t
	}

	return tftypes.DynamicPseudoType
}

// fitMapping is fitType for a map or an object.
func fitMapping(t tftypes.Type, members map[string]any) tftypes.Type {
	switch t := t.(type) {
	case tftypes.Object:
		attrs := map[string]tftypes.Type{}
		for name, attrType := range t.AttributeTypes {
			attrs[name] = fitType(attrType, members[name])
		}

		return tftypes.Object{AttributeTypes: attrs}
	case tftypes.Map:
		for _, member := range members {
			t.ElementType = fitType(t.ElementType, member)
		}

		return t
	}

	return tftypes.DynamicPseudoType
}

// fitNamedList is fitType for a map or an object that has become a list, in which each element has its key as name.
func fitNamedList(t tftypes.Type, elems []any) tftypes.Type {
	types := make([]tftypes.Type, len(elems))

	for i, elem := range elems {
		members, _ := elem.(map[string]any)
		name, _ := members["name"].(string)

		switch t := t.(type) {
		case tftypes.Object:
			types[i] = fitType(t.AttributeTypes[name], elem)
		case tftypes.Map:
			types[i] = fitType(t.ElementType, elem)
		}
	}

	return tftypes.Tuple{ElementTypes: types}
}
