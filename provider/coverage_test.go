//go:build !race

package provider_test

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-go/tftypes"
)

// buildConfig returns the base configuration with a change. Null removes an attribute.
func (w *attributeTest) buildConfig(change string) attrs {
	w.Helper()

	types := w.getBlock().ValueType().(tftypes.Object).AttributeTypes
	out := attrs{}
	for name, t := range types {
		out[name] = tftypes.NewValue(t, nil)
	}

	for _, text := range []string{w.base, change} {
		given := map[string]any{}
		d := json.NewDecoder(strings.NewReader(strings.ReplaceAll(text, ownNamespace, w.namespace)))
		d.UseNumber()

		if err := d.Decode(&given); err != nil {
			w.Fatalf("%s: %v", text, err)
		}

		for name, v := range given {
			if types[name] == nil {
				w.Fatalf("%s has no attribute %s", w.getResourceType(), name)
			}

			out[name] = toHCL(v, types[name])
			w.recordCovered(name, v)
		}
	}

	return out
}

// recordCovered records which attributes a value sets. All entries of a map or list count as the same attribute.
func (w *attributeTest) recordCovered(at string, v any) {
	w.covered[at] = true

	list, _ := v.([]any)
	for _, e := range list {
		w.recordCovered(at+".*", e)
	}

	if m, ok := v.(map[string]any); ok {
		for k, e := range m {
			w.recordCovered(at+"."+k, e)
			w.recordCovered(at+".*", e)
		}
	}
}

// listAttributes returns all attributes that users can set, including those in nested objects.
func (w *attributeTest) listAttributes() (out []string) {
	for _, a := range w.getBlock().Block.Attributes {
		switch f, declared := findJSONField(w.kind.Spec, a.Name); {
		case a.Computed && !a.Optional:
		case declared:
			out = append(out, listLeaves(a.Name, f.Type)...)
		case a.Optional || a.Required:
			out = append(out, a.Name)
		}
	}

	slices.Sort(out)

	return out
}

func listLeaves(at string, t reflect.Type) (out []string) {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}

	switch {
	case (t.Kind() == reflect.Map || t.Kind() == reflect.Slice) && t.Elem().Kind() == reflect.Struct:
		return listLeaves(at+".*", t.Elem())
	case t.Kind() != reflect.Struct, t == reflect.TypeFor[time.Time]():
		return []string{at}
	}

	for _, f := range reflect.VisibleFields(t) {
		if name, _, _ := strings.Cut(f.Tag.Get("json"), ","); name != "" && name != "-" {
			out = append(out, listLeaves(at+"."+name, f.Type)...)
		}
	}

	return out
}

func findJSONField(t reflect.Type, name string) (reflect.StructField, bool) {
	for _, f := range reflect.VisibleFields(t) {
		if have, _, _ := strings.Cut(f.Tag.Get("json"), ","); have == name {
			return f, true
		}
	}

	return reflect.StructField{}, false
}

// toHCL converts a JSON value to the type of the attribute, like Terraform.
func toHCL(v any, t tftypes.Type) tftypes.Value {
	free := t.Is(tftypes.DynamicPseudoType)
	switch v := v.(type) {
	case bool:
		return tftypes.NewValue(tftypes.Bool, v)
	case json.Number:
		if !free && t.Is(tftypes.String) {
			return newString(v.String())
		}

		n, _ := v.Float64()

		return tftypes.NewValue(tftypes.Number, n)
	case string:
		return newString(v)
	case []any:
		var list []tftypes.Value
		types := []tftypes.Type{} // a tuple with nil types equals no other
		for _, e := range v {
			list = append(list, toHCL(e, tftypes.DynamicPseudoType))
			types = append(types, list[len(list)-1].Type())
		}

		if free {
			return tftypes.NewValue(tftypes.Tuple{ElementTypes: types}, list)
		}

		return tftypes.NewValue(t, list)
	case map[string]any:
		m := map[string]tftypes.Value{}
		types := map[string]tftypes.Type{}
		for k, e := range v {
			if free {
				m[k] = toHCL(e, tftypes.DynamicPseudoType)
			} else {
				m[k] = toHCL(e, t.(tftypes.Map).ElementType)
			}

			types[k] = m[k].Type()
		}

		if free {
			return tftypes.NewValue(tftypes.Object{AttributeTypes: types}, m)
		}

		return tftypes.NewValue(t, m)
	}

	return tftypes.NewValue(t, nil)
}
