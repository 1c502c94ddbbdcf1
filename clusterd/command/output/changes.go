package output

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/diff"
)

// FormatChanges returns a line for each changed field:
//
//	~ image nginx:1.0 -> nginx:2.0
//	+ env.LEVEL info
//	- args ["-v"]
func FormatChanges(changes []api.Change) (lines []string) {
	for _, change := range splitChanges(changes) {
		from := formatValue(change.From)
		to := formatValue(change.To)

		switch {
		case change.From == nil:
			lines = append(lines, fmt.Sprintf("+ %s %s", change.Path, to))
		case change.To == nil:
			lines = append(lines, fmt.Sprintf("- %s %s", change.Path, from))
		default:
			lines = append(lines, fmt.Sprintf("~ %s %s -> %s", change.Path, from, to))
		}
	}

	return lines
}

// formatValue returns a string without quotes, and any other value as JSON on one line.
func formatValue(raw json.RawMessage) string {
	var value any
	if json.Unmarshal(raw, &value) != nil {
		return string(raw)
	}

	if text, isString := value.(string); isString {
		return text
	}

	var line strings.Builder

	encoder := json.NewEncoder(&line)
	encoder.SetEscapeHTML(false) // commands contain && and >
	_ = encoder.Encode(value)    // it was decoded from JSON

	return strings.TrimSpace(line.String())
}

// maxListText is how many bytes of JSON the old and the new value of a list may have on one line.
const maxListText = 60

// splitChanges replaces the changes of whole objects and of long lists by those of their fields and items.
// A removed sidecar would otherwise be one long line of JSON.
func splitChanges(changes []api.Change) (leaves []api.Change) {
	for _, change := range changes {
		parts := slices.Concat(splitObject(change), splitLongList(change))
		if len(parts) == 0 {
			leaves = append(leaves, change)
			continue
		}

		leaves = append(leaves, splitChanges(parts)...)
	}

	return leaves
}

// splitObject returns a change for each field of an added or removed object, and none for other changes.
func splitObject(change api.Change) (parts []api.Change) {
	before, after, areObjects := decodeChange[map[string]json.RawMessage](change)
	if !areObjects {
		return nil
	}

	for _, name := range slices.Sorted(maps.Keys(before)) {
		parts = append(parts, api.Change{Path: api.FieldPath(change.Path, name), From: before[name]})
	}

	for _, name := range slices.Sorted(maps.Keys(after)) {
		parts = append(parts, api.Change{Path: api.FieldPath(change.Path, name), To: after[name]})
	}

	return parts
}

// splitLongList returns the changes of the items of a long list, and none for other changes.
func splitLongList(change api.Change) (parts []api.Change) {
	before, after, areLists := decodeChange[[]json.RawMessage](change)
	if !areLists || len(change.From)+len(change.To) <= maxListText {
		return nil
	}

	for i := range max(len(before), len(after)) {
		path := fmt.Sprintf("%s[%d]", change.Path, i)

		switch {
		case i >= len(before):
			parts = append(parts, api.Change{Path: path, To: after[i]})
		case i >= len(after):
			parts = append(parts, api.Change{Path: path, From: before[i]})
		default:
			parts = append(parts, diff.Specs(before[i], after[i], path)...)
		}
	}

	return parts
}

// decodeChange returns both values of a change, and whether they have the type T. A missing value is zero.
func decodeChange[T any](change api.Change) (before, after T, ok bool) {
	if change.From != nil && json.Unmarshal(change.From, &before) != nil {
		return before, after, false
	}

	if change.To != nil && json.Unmarshal(change.To, &after) != nil {
		return before, after, false
	}

	return before, after, true
}
