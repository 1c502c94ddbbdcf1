// Package strictjson checks JSON that people wrote against a Go type, and reports each
// mistake with its path.
package strictjson

import (
	"bytes"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unicode"

	jsonv2 "github.com/go-json-experiment/json"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Checker returns how JSON does not fit a Go type: Check or CheckKnown.
type Checker func(raw []byte, into reflect.Type, path string) api.Errors

// Check returns all ways in which raw does not fit the type: syntax errors, unknown and
// repeated fields, and values of another type. Each error has its path below path.
// wire.Unmarshal decodes what Check accepts. Errors never contain values, because a
// value may be a secret.
func Check(raw []byte, into reflect.Type, path string) api.Errors {
	if isValid(raw, into) {
		return nil
	}

	var w walker

	return w.walk(raw, into, path)
}

// CheckKnown is like Check, but accepts unknown fields.
func CheckKnown(raw []byte, into reflect.Type, path string) api.Errors {
	if isValid(raw, into) {
		return nil
	}

	w := walker{acceptsUnknown: true}

	return w.walk(raw, into, path)
}

// isValid reports whether raw fits the type. It is several times faster than a walker,
// but may reject what a walker accepts.
func isValid(raw []byte, into reflect.Type) bool {
	return jsonv2.Unmarshal(raw, reflect.New(into).Interface(), jsonv2.RejectUnknownMembers(true)) == nil
}

// walker compares JSON with a type and collects errors.
type walker struct {
	dec            *json.Decoder
	errs           api.Errors
	acceptsUnknown bool
}

func (w *walker) walk(raw []byte, into reflect.Type, path string) api.Errors {
	w.dec = json.NewDecoder(bytes.NewReader(raw))
	w.dec.UseNumber()

	err := w.value(into, path)
	if err == nil {
		if _, err = w.dec.Token(); errors.Is(err, io.EOF) {
			return w.errs
		}

		err = errors.New("more than one value")
	}

	if !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return api.Errors{{Path: path, Message: fmt.Sprintf("invalid JSON after byte %d", w.dec.InputOffset())}}
	}

	return api.Errors{{Path: path, Message: "invalid JSON: unexpected end"}}
}

var (
	rawMessage      = reflect.TypeFor[json.RawMessage]()
	textUnmarshaler = reflect.TypeFor[encoding.TextUnmarshaler]()
	unmarshaler     = reflect.TypeFor[json.Unmarshaler]()
)

// value reads one JSON value and compares it with t. It returns only syntax errors.
func (w *walker) value(t reflect.Type, path string) error {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}

	if t == rawMessage || t.Kind() == reflect.Interface {
		return w.skip()
	}

	if p := reflect.PointerTo(t); p.Implements(unmarshaler) || p.Implements(textUnmarshaler) {
		var raw json.RawMessage
		if err := w.dec.Decode(&raw); err != nil {
			return err
		}

		if err := json.Unmarshal(raw, reflect.New(t).Interface()); err != nil {
			w.errs.Addf(path, "not a valid %s", strings.ToLower(t.Name()))
		}

		return nil
	}

	tok, err := w.dec.Token()
	if err != nil {
		return err
	}

	switch v := tok.(type) {
	case json.Delim:
		return w.composite(v, t, path)
	case nil: // null leaves a field unset
	case string:
		if t.Kind() != reflect.String && !isBytes(t) {
			w.addTypeError(t, path, "a string")
		}
	case bool:
		if t.Kind() != reflect.Bool {
			w.addTypeError(t, path, "a boolean")
		}
	case json.Number:
		w.number(v, t, path)
	}

	return nil
}

func (w *walker) composite(d json.Delim, t reflect.Type, path string) error {
	switch {
	case d == '{' && t.Kind() == reflect.Struct:
		return w.object(t, path)
	case d == '{' && t.Kind() == reflect.Map:
		return w.members(path, func(_, at string) error { return w.value(t.Elem(), at) })
	case d == '[' && (t.Kind() == reflect.Slice || t.Kind() == reflect.Array) && !isBytes(t):
		for i := 0; w.dec.More(); i++ {
			if err := w.value(t.Elem(), path+"["+strconv.Itoa(i)+"]"); err != nil {
				return err
			}
		}

		_, err := w.dec.Token()

		return err
	case d == '{':
		w.addTypeError(t, path, "an object")
		return w.members(path, func(string, string) error { return w.skip() })
	default:
		w.addTypeError(t, path, "a list")

		for w.dec.More() {
			if err := w.skip(); err != nil {
				return err
			}
		}

		_, err := w.dec.Token()

		return err
	}
}

func (w *walker) object(t reflect.Type, path string) error {
	fields := fieldsOf(t)

	return w.members(path, func(name, at string) error {
		if ft, ok := fields[name]; ok {
			return w.value(ft, at)
		}

		if w.acceptsUnknown {
			return w.skip()
		}

		known := make([]string, 0, len(fields))
		for name := range fields {
			known = append(known, name)
		}

		w.errs.Addf(at, "unknown field%s", DidYouMean(name, known))

		return w.skip()
	})
}

// members calls member for each member of an object whose opening brace was read. at is
// the path of the member.
func (w *walker) members(path string, member func(name, at string) error) error {
	seen := map[string]bool{}
	for w.dec.More() {
		tok, err := w.dec.Token()
		if err != nil {
			return err
		}

		name := tok.(string) // the decoder rejects everything else
		at := appendPath(path, name)
		if seen[name] {
			w.errs.Addf(at, "set twice")
		}

		seen[name] = true
		if err := member(name, at); err != nil {
			return err
		}
	}

	_, err := w.dec.Token()

	return err
}

func (w *walker) skip() error {
	var raw json.RawMessage
	return w.dec.Decode(&raw)
}

func (w *walker) number(n json.Number, t reflect.Type, path string) {
	switch t.Kind() {
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		if _, err := strconv.ParseInt(n.String(), 10, t.Bits()); err != nil {
			w.errs.Addf(path, "must be a whole number")
		}
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		if _, err := strconv.ParseUint(n.String(), 10, t.Bits()); err != nil {
			w.errs.Addf(path, "must be a whole number that is not negative")
		}
	case reflect.Float32, reflect.Float64:
		if _, err := strconv.ParseFloat(n.String(), t.Bits()); err != nil {
			w.errs.Addf(path, "number out of range")
		}
	default:
		w.addTypeError(t, path, "a number")
	}
}

func (w *walker) addTypeError(t reflect.Type, path, got string) {
	var want string
	switch t.Kind() {
	case reflect.String:
		want = "a string"
	case reflect.Bool:
		want = "a boolean"
	case reflect.Struct, reflect.Map:
		want = "an object"
	case reflect.Slice, reflect.Array:
		want = "a list"
		if isBytes(t) {
			want = "a string in base64"
		}
	case reflect.Float32, reflect.Float64:
		want = "a number"
	default:
		want = "a whole number"
	}

	w.errs.Addf(path, "must be %s, got %s", want, got)
}

func isBytes(t reflect.Type) bool {
	return t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Uint8
}

// fieldsByType caches the results of fieldsOf.
var fieldsByType sync.Map

// fieldsOf returns the JSON members of a struct, including those of embedded structs.
func fieldsOf(t reflect.Type) map[string]reflect.Type {
	if known, ok := fieldsByType.Load(t); ok {
		return known.(map[string]reflect.Type)
	}

	fields := map[string]reflect.Type{}
	for _, f := range reflect.VisibleFields(t) {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if !f.IsExported() || name == "-" || f.Anonymous && name == "" {
			continue
		}

		if name == "" {
			name = f.Name
		}

		fields[name] = f.Type
	}

	fieldsByType.Store(t, fields)

	return fields
}

// appendPath appends the name of a member to a path, in the form that package api uses.
func appendPath(path, name string) string {
	plain := name != ""
	for i, r := range name {
		plain = plain && (r == '_' || unicode.IsLetter(r) && r < 128 || i > 0 && (r == '-' || '0' <= r && r <= '9'))
	}

	switch {
	case !plain:
		return path + "[" + strconv.Quote(name) + "]"
	case path == "":
		return name
	}

	return path + "." + name
}

// DidYouMean returns text that suggests the known word closest to a misspelt one, or "" if
// none is close.
func DidYouMean(word string, known []string) string {
	slices.Sort(known)

	closest := ""
	least := max(2, len(word)/3) + 1
	for _, k := range known {
		if d := editDistance(strings.ToLower(word), k); d < least {
			closest = k
			least = d
		}
	}

	if closest == "" {
		return ""
	}

	return ": did you mean " + closest + "?"
}

// editDistance returns the Levenshtein distance of a and b, and 64 if one is longer than
// 64 bytes.
func editDistance(a, b string) int {
	if len(a) > 64 || len(b) > 64 {
		return 64
	}

	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}

	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			cost := diagonal
			if a[i] != b[j] {
				cost++
			}

			diagonal = row[j+1]
			row[j+1] = min(row[j]+1, row[j+1]+1, cost)
		}
	}

	return row[len(b)]
}
