package hcl

import (
	"cmp"
	"fmt"
	"maps"
	"math/big"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Decoder converts HCL values to API types. Nested objects are dynamic attributes, which
// Terraform does not check, so the decoder also reports unsupported keys.
type Decoder struct {
	Unknown []path.Path // paths of unknown values, which are zero in the result
	Errors  []AttributeError
}

// AttributeError is an invalid value of an attribute.
type AttributeError struct {
	Path    path.Path
	Message string
	Reason  api.Reason // empty if the value has the wrong type
}

// Decode stores v in dst, a pointer to a zero value of an API type. A null value leaves it
// zero. at is the path of v, for errors.
func (d *Decoder) Decode(v tftypes.Value, dst any, at path.Path) {
	d.decode(v, reflect.ValueOf(dst).Elem(), at)
}

// DecodeFields stores attributes in the fields of dst, a pointer to a zero API struct. It
// ignores other attributes. names maps fields to attributes with another name.
func (d *Decoder) DecodeFields(attrs Attributes, dst any, names map[string]string) {
	s := reflect.ValueOf(dst).Elem()
	for _, f := range listFields(s.Type()) {
		name := cmp.Or(names[f.name], f.name)
		d.decode(attrs[name], s.FieldByIndex(f.index), path.Root(name))
	}
}

func (d *Decoder) addError(at path.Path, format string, args ...any) {
	d.Errors = append(d.Errors, AttributeError{Path: at, Message: fmt.Sprintf(format, args...)})
}

func (d *Decoder) decode(v tftypes.Value, dst reflect.Value, at path.Path) {
	if v.Type() == nil || v.IsNull() {
		return
	}

	if !v.IsKnown() {
		d.Unknown = append(d.Unknown, at)
		return
	}

	if dst.Type() == timeType {
		d.decodeTime(v, dst, at)
		return
	}

	switch dst.Kind() {
	case reflect.Pointer:
		dst.Set(reflect.New(dst.Type().Elem()))
		d.decode(v, dst.Elem(), at)
	case reflect.String, reflect.Bool, reflect.Int:
		d.decodeScalar(v, dst, at)
	case reflect.Slice:
		d.decodeList(v, dst, at)
	case reflect.Map:
		d.decodeMap(v, dst, at)
	case reflect.Struct:
		d.decodeStruct(v, dst, at)
	default:
		panic("decode: unsupported type " + dst.Type().String()) // BuildAttributes rejects such a field first
	}
}

// timeType is the type of timestamps.
var timeType = reflect.TypeFor[time.Time]()

// decodeTime parses a timestamp in RFC 3339 format.
func (d *Decoder) decodeTime(v tftypes.Value, dst reflect.Value, at path.Path) {
	var s string
	if !v.Type().Is(tftypes.String) || v.As(&s) != nil {
		d.addError(at, "must be a string")
		return
	}

	t, err := time.Parse(time.RFC3339, s)
	if err != nil {
		d.addError(at, "must be a time in RFC 3339 format, such as 2030-01-02T15:04:05Z, got %q", s)
		return
	}

	dst.Set(reflect.ValueOf(t.UTC()))
}

// decodeScalar converts between strings, numbers and bools as HCL does: 80 equals "80".
func (d *Decoder) decodeScalar(v tftypes.Value, dst reflect.Value, at path.Path) {
	s, isScalar := formatScalar(v)
	if !isScalar && dst.Kind() == reflect.String {
		d.addError(at, "must be a string")
		return
	}

	switch dst.Kind() {
	case reflect.String:
		dst.SetString(s)
	case reflect.Bool:
		b, err := strconv.ParseBool(s)
		if err != nil {
			d.addError(at, "must be true or false, got %q", s)
		}

		dst.SetBool(b)
	case reflect.Int:
		i, err := strconv.Atoi(s)
		if err != nil {
			d.addError(at, "must be a whole number, got %q", s)
		}

		dst.SetInt(int64(i))
	}
}

// formatScalar returns a string, bool or number as text. ok is false for other types.
func formatScalar(v tftypes.Value) (text string, ok bool) {
	switch {
	case v.Type().Is(tftypes.String):
		err := v.As(&text)
		return text, err == nil
	case v.Type().Is(tftypes.Bool):
		var b bool
		err := v.As(&b)

		return strconv.FormatBool(b), err == nil
	case v.Type().Is(tftypes.Number):
		var n big.Float
		err := v.As(&n)

		return n.Text('f', -1), err == nil
	}

	return "", false
}

func (d *Decoder) decodeList(v tftypes.Value, dst reflect.Value, at path.Path) {
	var elems []tftypes.Value
	if err := v.As(&elems); err != nil {
		d.addError(at, "must be a list")
		return
	}

	dst.Set(reflect.MakeSlice(dst.Type(), len(elems), len(elems)))

	for i, elem := range elems {
		d.decode(elem, dst.Index(i), at.AtListIndex(i))
	}
}

func (d *Decoder) decodeMap(v tftypes.Value, dst reflect.Value, at path.Path) {
	elems := GetAttributes(v)
	if elems == nil {
		d.addError(at, "must be a map: { key = value }")
		return
	}

	dst.Set(reflect.MakeMapWithSize(dst.Type(), len(elems)))

	for _, k := range slices.Sorted(maps.Keys(elems)) {
		if !elems[k].IsNull() {
			elem := reflect.New(dst.Type().Elem()).Elem()
			d.decode(elems[k], elem, at.AtMapKey(k))
			dst.SetMapIndex(reflect.ValueOf(k).Convert(dst.Type().Key()), elem)
		}
	}
}

func (d *Decoder) decodeStruct(v tftypes.Value, dst reflect.Value, at path.Path) {
	rest := maps.Clone(GetAttributes(v))
	fields := listFields(dst.Type())
	if rest == nil {
		d.addError(at, "must be an object, such as { %s = … }", fields[0].name)
		return
	}

	var names []string
	for _, f := range fields {
		d.decode(rest[f.name], dst.FieldByIndex(f.index), at.AtName(f.name))
		delete(rest, f.name)
		names = append(names, f.name)
	}

	for _, k := range slices.Sorted(maps.Keys(rest)) {
		d.addError(at.AtName(k), "unsupported attribute; supported are %s", strings.Join(names, ", "))
	}
}
