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
//
// The zero value reads a configuration. It accepts a bool only with its own type, because a policy reads
// the plan, which has the value as it was written: privileged = "true" must not evade a comparison with
// true. A number may be a string with its usual spelling, as from -var for a variable without a type.
type Decoder struct {
	// Lenient is for a state or a plan. They may have values in the types that encodeDynamic has kept.
	Lenient bool
	// Only leaves out the values that do not overlap with this path.
	Only path.Path
	// Guess selects the values that replace unknown ones, from 1 to Guesses. With 0 they are zero. Validation tries
	// every guess, and reports only the violations that occur with all of them.
	Guess int

	Unknown []path.Path // paths of unknown values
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
		d.decodeField(attrs[name], s, f, path.Root(name))
	}
}

func (d *Decoder) addError(at path.Path, format string, args ...any) {
	d.Errors = append(d.Errors, AttributeError{Path: at, Message: fmt.Sprintf(format, args...)})
}

// isSkipped reports whether the value v at a path is null, or is left out.
func (d *Decoder) isSkipped(v tftypes.Value, at path.Path) bool {
	// A value without a type is the zero value, which a lookup returns for an absent attribute.
	return v.Type() == nil || v.IsNull() || !Overlaps(d.Only, at)
}

// decodeField stores v in the field f of the struct parent.
func (d *Decoder) decodeField(v tftypes.Value, parent reflect.Value, f field, at path.Path) {
	if d.isSkipped(v, at) {
		return
	}

	dst := parent.FieldByIndex(f.index)

	if !v.IsKnown() {
		d.decodeUnknown(dst, f.enum, at)
		return
	}

	d.decode(v, dst, at)
}

func (d *Decoder) decodeUnknown(dst reflect.Value, enum []string, at path.Path) {
	d.Unknown = append(d.Unknown, at)

	if d.Guess > 0 {
		guess(dst, enum, d.Guess)
	}
}

func (d *Decoder) decode(v tftypes.Value, dst reflect.Value, at path.Path) {
	if d.isSkipped(v, at) {
		return
	}

	if !v.IsKnown() {
		d.decodeUnknown(dst, nil, at)
		return
	}

	// A state has a value as JSON text if it did not fit the type of its attribute, see wrap.
	mayBeWrapped := d.Lenient && getShape(v.Type()) != getFieldShape(dst.Type())
	if mayBeWrapped && unwrap(v, dst) == nil {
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

// decodeScalar stores a string, number or bool. A string may be written as a number: 80 equals "80".
// Errors quote no string, which may be a secret at the wrong key.
func (d *Decoder) decodeScalar(v tftypes.Value, dst reflect.Value, at path.Path) {
	text, isScalar := formatScalar(v)

	switch dst.Kind() {
	case reflect.String:
		dst.SetString(text)

		// In a map such as env, DEBUG = true is meant as text. Elsewhere, false is meant to turn something off, and
		// would turn it on with the name "false".
		lastStep, _ := at.Steps().LastStep()
		_, isInMap := lastStep.(path.PathStepElementKeyString)

		switch {
		case !isScalar:
			d.addError(at, "must be a string")
		case v.Type().Is(tftypes.Bool) && !isInMap && !d.Lenient:
			d.addError(at, "must be a string, got a bool")
		}
	case reflect.Bool:
		dst.SetBool(text == "true")

		switch {
		case text != "true" && text != "false":
			d.addError(at, "must be true or false")
		case !v.Type().Is(tftypes.Bool) && !d.Lenient:
			d.addError(at, "must be true or false, got a string: remove the quotes, or use tobool(). "+
				"Terraform also makes strings of -var for a variable without a type, and of the values of "+
				"a map(any): use the type bool or any. Write a condition as x ? { … } : null, "+
				"or give both results the same keys, with null for the unused ones")
		}
	case reflect.Int:
		i, err := strconv.Atoi(text)
		dst.SetInt(int64(i))

		switch {
		case err != nil && v.Type().Is(tftypes.Number):
			d.addError(at, "must be a whole number, got %q", text)
		// Atoi also accepts "+1" and "01", which a policy that reads the plan would not recognize as "1".
		case text != strconv.Itoa(i):
			d.addError(at, "must be a whole number")
		}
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
		if elem.IsNull() {
			d.addError(at.AtListIndex(i), "must not be null: remove the element, for example with compact()")
		}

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
		if !d.isSkipped(elems[k], at.AtMapKey(k)) {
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
		d.decodeField(rest[f.name], dst, f, at.AtName(f.name))
		delete(rest, f.name)
		names = append(names, f.name)
	}

	for _, k := range slices.Sorted(maps.Keys(rest)) {
		// In a state, the objects of a map also have the attributes of the other objects, as null.
		if !d.Lenient || !rest[k].IsNull() {
			d.addError(at.AtName(k), "unsupported attribute; supported are %s", strings.Join(names, ", "))
		}
	}
}
