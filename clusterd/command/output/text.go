// Package output formats what commands print: tables, objects as JSON, and differences
// between specs.
package output

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Values of the flag --output.
const (
	Default = "table"
	Wide    = "wide"
	JSON    = "json"
)

// FormatFields returns a line "name  value" for each pair of arguments whose value is
// not empty.
func FormatFields(namesAndValues ...string) (lines []string) {
	for i := 0; i < len(namesAndValues); i += 2 {
		if v := namesAndValues[i+1]; v != "" {
			lines = append(lines, fmt.Sprintf("%-12s %s", namesAndValues[i], v))
		}
	}

	return lines
}

// FormatMap returns "key=value key=value", sorted by key.
func FormatMap(m map[string]string) string {
	var out []string
	for k, v := range m {
		out = append(out, k+"="+v)
	}

	slices.Sort(out)

	return strings.Join(out, " ")
}

// FormatAge returns how long ago t was, such as "5m ago"; empty for the zero time.
func FormatAge(t time.Time) string {
	if t.IsZero() {
		return ""
	}

	return api.Age(t) + " ago"
}

// PrintJSON prints objects as {"items": [...]}, which is the format of -o json for one
// object as well as for many.
func PrintJSON(w io.Writer, objects []json.RawMessage) error {
	if objects == nil {
		objects = []json.RawMessage{}
	}

	text, err := json.MarshalIndent(map[string]any{"items": objects}, "", "  ")
	if err != nil {
		return fmt.Errorf("encode the objects: %w", err)
	}

	_, err = w.Write(append(text, '\n'))

	return err
}
