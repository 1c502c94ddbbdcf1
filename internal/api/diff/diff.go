// Package diff compares declared specs, for plans, the records of changes and the history of rollouts.
package diff

import (
	"bytes"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Specs returns the differences of two declared specs by field, ordered by path. Lists are
// compared as a whole. All paths begin with path, which may be empty.
func Specs(before, after json.RawMessage, path string) []api.Change {
	oldFields, wasObject := decodeFields(before)
	newFields, isObject := decodeFields(after)

	if !wasObject || !isObject {
		if isEqual(before, after) {
			return nil
		}

		return []api.Change{{Path: path, From: before, To: after}}
	}

	names := slices.AppendSeq(slices.Collect(maps.Keys(oldFields)), maps.Keys(newFields))
	slices.Sort(names)

	var changes []api.Change
	for _, name := range slices.Compact(names) {
		changes = append(changes, diffField(oldFields[name], newFields[name], api.FieldPath(path, name))...)
	}

	return changes
}

// Maps is Specs for two maps of strings, such as the digests of images.
func Maps(before, after map[string]string, path string) []api.Change {
	return Specs(encodeMap(before), encodeMap(after), path)
}

// Flatten returns the values of a spec by the paths that Specs uses, both objects and their fields.
func Flatten(spec json.RawMessage, path string) map[string]json.RawMessage {
	all := map[string]json.RawMessage{path: spec}

	fields, _ := decodeFields(spec)
	for name, value := range fields {
		maps.Copy(all, Flatten(value, api.FieldPath(path, name)))
	}

	return all
}

// maxValue limits the bytes that FormatValue returns.
const maxValue = 200

// FormatValue returns a JSON value as text: a string without quotes, and everything else as JSON.
// Equal values have the same text, whichever program has encoded them.
func FormatValue(raw json.RawMessage) string {
	value, err := decodeValue(raw)
	if err != nil {
		return ""
	}

	if text, ok := value.(string); ok || value == nil { // null means unset, and is shown as empty text
		return Shorten(text, maxValue)
	}

	var text strings.Builder

	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(value) // it was just decoded

	return Shorten(strings.TrimSpace(text.String()), maxValue)
}

// Shorten returns text with at most limit bytes, which end with … if some are missing.
func Shorten(text string, limit int) string {
	if len(text) <= limit {
		return text
	}

	return strings.ToValidUTF8(text[:limit-len("…")], "") + "…"
}

// diffField returns the differences of one field. Its value is nil where it is not set.
func diffField(before, after json.RawMessage, path string) []api.Change {
	if after == nil {
		return []api.Change{{Path: path, From: before}}
	}

	if before != nil {
		return Specs(before, after, path)
	}

	// An added object is listed field by field. An empty one is listed as a whole, or its addition would not show.
	if fields, _ := decodeFields(after); len(fields) > 0 {
		return Specs(nil, after, path)
	}

	return []api.Change{{Path: path, To: after}}
}

// decodeFields returns the fields of a JSON object. Empty text counts as an object without fields.
func decodeFields(raw json.RawMessage) (fields map[string]json.RawMessage, isObject bool) {
	trimmed := bytes.TrimSpace(raw)
	if len(trimmed) == 0 {
		return nil, true
	}

	if trimmed[0] != '{' {
		return nil, false
	}

	err := json.Unmarshal(raw, &fields)

	return fields, err == nil
}

func encodeMap(values map[string]string) json.RawMessage {
	if len(values) == 0 {
		return nil // a nil map would be encoded as null, which Specs does not compare by field
	}

	encoded, _ := json.Marshal(values) // strings can always be encoded

	return encoded
}

// isEqual reports whether two JSON texts have the same value. Encoders differ in spaces, in the order
// of fields and in the characters that they escape.
func isEqual(a, b json.RawMessage) bool {
	if bytes.Equal(a, b) {
		return true
	}

	valueA, errA := decodeValue(a)
	valueB, errB := decodeValue(b)

	return errA == nil && errB == nil && reflect.DeepEqual(valueA, valueB)
}

func decodeValue(raw json.RawMessage) (value any, err error) {
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.UseNumber() // large integers must not be rounded
	err = decoder.Decode(&value)

	return value, err
}
