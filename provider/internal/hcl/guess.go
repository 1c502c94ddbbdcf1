package hcl

import (
	"reflect"
	"strconv"
)

// Guesses is the number of different values that Decoder.Guess assumes for an unknown value.
// Validation reports a violation only if it occurs with every guess, so that an unknown variable fails no valid plan.
const Guesses = 4

// largeNumber is a guess that exceeds the numbers with which a rule may compare it.
const largeNumber = 1 << 30

// guess stores the n-th guess in dst: false and true, small and large numbers, each value of an enum, and
// collections and objects that are not empty. A guess need not be valid.
func guess(dst reflect.Value, enum []string, n int) {
	if dst.Type() == timeType {
		return
	}

	switch dst.Kind() {
	case reflect.Pointer:
		dst.Set(reflect.New(dst.Type().Elem()))
		guess(dst.Elem(), enum, n)
	case reflect.Bool:
		dst.SetBool(n%2 == 1)
	case reflect.Int:
		dst.SetInt(int64(n % 2 * largeNumber))
	case reflect.String:
		switch {
		case len(enum) > 0:
			dst.SetString(enum[n%len(enum)])
		case dst.Type() == countType:
			dst.SetString(strconv.Itoa(n % 2 * largeNumber))
		default:
			dst.SetString("1")
		}
	case reflect.Slice:
		dst.Set(reflect.MakeSlice(dst.Type(), 1, 1))
		guess(dst.Index(0), enum, n)
	case reflect.Map:
		elem := reflect.New(dst.Type().Elem()).Elem()
		guess(elem, enum, n)

		dst.Set(reflect.MakeMap(dst.Type()))
		dst.SetMapIndex(reflect.ValueOf("guess").Convert(dst.Type().Key()), elem)
	case reflect.Struct:
		for _, f := range listFields(dst.Type()) {
			guess(dst.FieldByIndex(f.index), f.enum, n)
		}
	}
}
