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
	Text = "text"
	Wide = "wide"
	JSON = "json"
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

// List is the JSON of all lists, as in the API.
type List[T any] struct {
	Items []T `json:"items"`
}

// NewList returns a list whose JSON has [] instead of null if it is empty.
func NewList[T any](items []T) List[T] { return List[T]{Items: append([]T{}, items...)} }

// PrintJSON prints a value as indented JSON.
func PrintJSON(w io.Writer, value any) error { return printJSON(w, value, "  ") }

// PrintJSONLine prints a value of a stream as JSON on one line.
func PrintJSONLine(w io.Writer, value any) error { return printJSON(w, value, "") }

func printJSON(w io.Writer, value any, indent string) error {
	encoder := json.NewEncoder(w)
	encoder.SetEscapeHTML(false) // commands contain && and >
	encoder.SetIndent("", indent)

	return encoder.Encode(value)
}
