package wire

import (
	"reflect"
	"strings"
)

// AddedFields are the fields of services, volumes, routes and pod templates that not all versions of nodeagent know, as
// Type.field. Each node reports its own list, and the servers refuse a field that one of them lacks (decision 22).
var AddedFields = []string{
	"Check.delay",
	"Mount.writers",
	"RouteSpec.on_demand",
	"ServiceSpec.apps",
	"ServiceSpec.publish_not_ready",
	"ServiceSpec.resolves_to",
	"VolumeShare.all_data",
	"VolumeShare.anonymize",
	"VolumeShare.with",
	"VolumeSpec.share",
}

// HasField reports whether a value sets one of AddedFields, at any depth.
func HasField(v reflect.Value, field string) bool {
	switch v.Kind() {
	case reflect.Pointer:
		return HasField(v.Elem(), field)
	case reflect.Map, reflect.Slice:
		for _, entry := range v.Seq2() {
			if HasField(entry, field) {
				return true
			}
		}
	case reflect.Struct:
		for f, member := range v.Fields() {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			isSet := v.Type().Name()+"."+name == field && !member.IsZero()

			if isSet || (f.IsExported() && HasField(member, field)) {
				return true
			}
		}
	}

	return false
}
