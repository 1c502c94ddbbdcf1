// Package migrate converts JSON that earlier builds have stored to today's types. It is the only code that knows their
// shapes: servers, restores, nodes and the provider call Upgrade before they decode (decision 22).
//
// The shape of a value tells whether it is old, because builds with different shapes have had the same level. So a
// conversion leaves today's shape alone, and a migration that a power cut has interrupted can be repeated.
package migrate

import (
	"bytes"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
)

// Upgrade returns the JSON of a value of type t in today's shape. It converts values at any depth of t, which must
// not contain itself. If nothing is old, it returns raw itself.
//
// It fails only if raw is no JSON. A value that fits no known shape stays as it is, so that the decoder reports it.
func Upgrade(t reflect.Type, raw []byte) ([]byte, error) {
	if !json.Valid(raw) {
		return nil, json.Unmarshal(raw, new(any))
	}

	return walkerOf(t).upgrade(raw), nil
}

// Unmarshal is Upgrade followed by json.Unmarshal.
func Unmarshal(raw []byte, into any) error {
	return json.Unmarshal(walkerOf(reflect.TypeOf(into)).upgrade(raw), into)
}

// UpgradeEnvelope is Upgrade for an encrypted value in the store. It needs no key.
func UpgradeEnvelope(raw []byte) []byte {
	w := walker{conversions: []conversion{rename("own", "data_key")}}
	return w.upgrade(raw)
}

// walker finds the values with conversions in the JSON of one type. It follows the Go type, because a search by name
// would also find the keys of users, such as an environment variable named pull_auth. It is nil if there are none.
type walker struct {
	conversions []conversion       // of the type, and of the structs that it embeds
	members     map[string]*walker // of a struct
	entries     *walker            // of a map or list
}

// walkers caches the results of walkerOf.
var walkers sync.Map

func walkerOf(t reflect.Type) *walker {
	known, exists := walkers.Load(t)
	if !exists {
		known, _ = walkers.LoadOrStore(t, newWalker(t))
	}

	return known.(*walker)
}

func newWalker(t reflect.Type) *walker {
	switch t.Kind() {
	case reflect.Pointer:
		return walkerOf(t.Elem())
	case reflect.Map, reflect.Slice:
		w := &walker{conversions: listConversions()[t.String()], entries: walkerOf(t.Elem())}
		if w.conversions != nil || w.entries != nil {
			return w
		}
	case reflect.Struct:
		return newStructWalker(t)
	}

	return nil
}

func newStructWalker(t reflect.Type) *walker {
	all := listConversions()
	w := &walker{conversions: all[t.String()], members: map[string]*walker{}}

	for _, f := range reflect.VisibleFields(t) {
		if f.Anonymous {
			w.conversions = append(w.conversions, all[f.Type.String()]...)
		}
	}

	for name, member := range wire.MembersOf(t) {
		// A rollout keeps the spec as bytes. A rollback writes them again, so they must have today's shape.
		if t == reflect.TypeFor[api.Rollout]() && name == "spec" {
			member = reflect.TypeFor[api.AppSpec]()
		}

		if below := walkerOf(member); below != nil {
			w.members[name] = below
		}
	}

	if len(w.conversions) == 0 && len(w.members) == 0 {
		return nil
	}

	return w
}

// upgrade returns a value in today's shape, or raw itself. The conversions of a struct run before those of its members,
// which then have today's names.
func (w *walker) upgrade(raw json.RawMessage) json.RawMessage {
	if w == nil {
		return raw
	}

	if bytes.HasPrefix(raw, []byte("[")) {
		list := decode[[]json.RawMessage](raw)

		upgraded := make([]json.RawMessage, len(list))
		for i, entry := range list {
			upgraded[i] = w.entries.upgrade(entry)
		}

		if slices.EqualFunc(list, upgraded, isSame) {
			return raw
		}

		return encode(upgraded)
	}

	stored := decode[object](raw)
	if stored == nil {
		return raw
	}

	upgraded := maps.Clone(stored)
	for _, convert := range w.conversions {
		convert(upgraded)
	}

	for name, value := range upgraded {
		upgraded[name] = w.members[name].upgrade(w.entries.upgrade(value))
	}

	if maps.EqualFunc(stored, upgraded, isSame) {
		return raw
	}

	return encode(upgraded)
}

// object is a JSON object whose values keep their bytes.
type object map[string]json.RawMessage

func isSame(a, b json.RawMessage) bool { return bytes.Equal(a, b) }

// decode returns the value of raw, or the zero value if raw is missing or has another type.
func decode[T any](raw json.RawMessage) (value T) {
	if len(raw) == 0 || wire.Unmarshal(raw, &value) != nil {
		return *new(T)
	}

	return value
}

// encode returns JSON without HTML escapes, which would alter the texts of users.
func encode(value any) json.RawMessage {
	var b bytes.Buffer

	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)

	if err := enc.Encode(value); err != nil {
		panic(err) // cannot happen: all values are from valid JSON
	}

	return bytes.TrimSuffix(b.Bytes(), []byte("\n"))
}
