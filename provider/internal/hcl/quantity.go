package hcl

import (
	"reflect"
	"strconv"

	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// quantityParsers has the types with several notations for one quantity.
var quantityParsers = map[reflect.Type]func(string) (int64, error){
	reflect.TypeFor[api.CPU]():    api.ParseCPU,
	reflect.TypeFor[api.Memory](): api.ParseMemory,
	reflect.TypeFor[api.Port](): func(s string) (int64, error) { // 80 equals 80/tcp
		number, protocol, err := api.Port(s).Parse()
		if protocol == "udp" {
			// The result is only compared. The sign keeps 53/udp different from 53/tcp.
			number = -number
		}

		return int64(number), err
	},
	reflect.TypeFor[api.Duration](): func(s string) (int64, error) {
		d, err := api.ParseDuration(s)
		return int64(d), err
	},
}

// KeepEquivalentQuantities restores the notation of the state in the plan where both mean
// the same. Writing 0.5 instead of 500m, or 1m instead of 60s, must not start a rollout.
//
// It does not restore an object where the configuration has a map, or the reverse, as after an import.
// Terraform would not find the sensitive values in it.
func KeepEquivalentQuantities(spec reflect.Type, plan, prior Attributes) {
	for _, f := range listFields(spec) {
		previous, ok := decodeNormalized(prior[f.name], f.goType)
		if !ok {
			continue
		}

		planned, ok := decodeNormalized(plan[f.name], f.goType)
		if ok && isEqualJSON(previous, planned) && hasPaths(prior[f.name], plan[f.name]) {
			plan[f.name] = prior[f.name]
		}
	}
}

// decodeNormalized returns v as a value of type t, with all quantities in the same notation. ok is false
// if v is null, invalid or not fully known.
func decodeNormalized(v tftypes.Value, t reflect.Type) (decoded reflect.Value, ok bool) {
	if !IsSet(v) {
		return reflect.Value{}, false
	}

	d := Decoder{Lenient: true}
	decoded = reflect.New(t).Elem()
	d.decode(v, decoded, path.Empty())
	normalizeQuantities(decoded)

	return decoded, len(d.Errors) == 0 && len(d.Unknown) == 0
}

// normalizeQuantities rewrites all quantities in v in the same notation.
func normalizeQuantities(v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer:
		if !v.IsNil() {
			normalizeQuantities(v.Elem())
		}
	case reflect.String:
		if parse := quantityParsers[v.Type()]; parse != nil {
			if n, err := parse(v.String()); err == nil {
				v.SetString(strconv.FormatInt(n, 10))
			}
		}
	case reflect.Slice:
		for i := range v.Len() {
			normalizeQuantities(v.Index(i))
		}
	case reflect.Map:
		for it := v.MapRange(); it.Next(); {
			e := reflect.New(v.Type().Elem()).Elem()
			e.Set(it.Value())
			normalizeQuantities(e)
			v.SetMapIndex(it.Key(), e)
		}
	case reflect.Struct:
		for _, f := range listFields(v.Type()) {
			normalizeQuantities(v.FieldByIndex(f.index))
		}
	}
}
