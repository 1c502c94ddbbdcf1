package output

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
)

// DiffSpecs returns a line for each field that differs between two declared specs:
//
//	~ image nginx:1.0 -> nginx:2.0
//	+ env.LEVEL info
//	- health.http /
func DiffSpecs(before, after json.RawMessage) []string {
	return DiffMaps("", flattenJSON(before), flattenJSON(after))
}

// DiffMaps returns a line for each key that differs between two maps. The lines name
// the keys as PREFIX.KEY, or as KEY if prefix is empty.
func DiffMaps(prefix string, before, after map[string]string) (lines []string) {
	keys := maps.Clone(before)
	if keys == nil {
		keys = map[string]string{}
	}

	maps.Copy(keys, after)

	for _, key := range slices.Sorted(maps.Keys(keys)) {
		from, inBefore := before[key]
		to, inAfter := after[key]
		name := key
		if prefix != "" {
			name = prefix + "." + key
		}

		switch {
		case !inBefore:
			lines = append(lines, fmt.Sprintf("+ %s %s", name, to))
		case !inAfter:
			lines = append(lines, fmt.Sprintf("- %s %s", name, from))
		case from != to:
			lines = append(lines, fmt.Sprintf("~ %s %s -> %s", name, from, to))
		}
	}

	return lines
}

// flattenJSON returns the leaves of a JSON value by path, such as "args[1]".
func flattenJSON(raw json.RawMessage) map[string]string {
	out := map[string]string{}
	var v any
	if len(raw) == 0 || json.Unmarshal(raw, &v) != nil {
		return out
	}

	addLeaves(out, "", v)

	return out
}

func addLeaves(out map[string]string, path string, v any) {
	switch v := v.(type) {
	case map[string]any:
		if len(v) == 0 && path != "" {
			out[path] = "{}"
		}

		for key, value := range v {
			if path != "" {
				key = path + "." + key
			}

			addLeaves(out, key, value)
		}
	case []any:
		if len(v) == 0 {
			out[path] = "[]"
		}

		for i, item := range v {
			addLeaves(out, path+"["+strconv.Itoa(i)+"]", item)
		}
	case string:
		out[path] = v
	default:
		b, err := json.Marshal(v)
		if err != nil {
			panic(err) // v was decoded from JSON
		}

		out[path] = string(b)
	}
}
