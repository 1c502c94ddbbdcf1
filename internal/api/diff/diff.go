// Package diff compares declared specs, for plans and for the records of changes.
package diff

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Specs returns the differences of two declared specs by field, ordered by path. Lists are
// compared as a whole.
func Specs(was, is json.RawMessage, path string) []api.Change {
	from, fromIs := fieldsOf(was)
	to, toIs := fieldsOf(is)
	if !fromIs || !toIs {
		if same(was, is) {
			return nil
		}

		return []api.Change{{Path: path, From: was, To: is}}
	}

	keys := map[string]bool{}
	for k := range from {
		keys[k] = true
	}

	for k := range to {
		keys[k] = true
	}

	var out []api.Change
	for _, k := range slices.Sorted(maps.Keys(keys)) {
		at := api.FieldPath(path, k)
		a := from[k]
		b := to[k]
		switch _, nested := fieldsOf(b); {
		case a == nil && nested && len(b) > 2:
			out = append(out, Specs(json.RawMessage(`{}`), b, at)...)
		case a == nil:
			out = append(out, api.Change{Path: at, To: b})
		case b == nil:
			out = append(out, api.Change{Path: at, From: a})
		default:
			out = append(out, Specs(a, b, at)...)
		}
	}

	return out
}

func fieldsOf(raw json.RawMessage) (map[string]json.RawMessage, bool) {
	if trimmed := bytes.TrimSpace(raw); len(trimmed) == 0 || trimmed[0] != '{' {
		return nil, len(trimmed) == 0
	}

	var m map[string]json.RawMessage
	err := json.Unmarshal(raw, &m)

	return m, err == nil
}

func same(a, b json.RawMessage) bool {
	var x, y bytes.Buffer
	return json.Compact(&x, a) == nil && json.Compact(&y, b) == nil && bytes.Equal(x.Bytes(), y.Bytes())
}
