package inspect

import (
	"encoding/json"
	"strconv"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/diff"
)

func TestChangeShowsWhereLongValuesDiffer(t *testing.T) {
	for _, at := range []int{0, 30, 500} {
		file := func(port string) json.RawMessage {
			return json.RawMessage(strconv.Quote(strings.Repeat("é", at) + " port=" + port + strings.Repeat(";", 300)))
		}

		before, after := diff.FormatValues(file("7379"), file("7380"))

		if !diff.IsTextOf(after, file("7380")) || diff.IsTextOf(after, file("7379")) {
			t.Errorf("edit at %d: %q does not tell the values apart, as the warning of a plan needs", at, after)
		}

		got := formatFieldChanges(
			api.RecordedChange{Fields: []api.FieldChange{{Path: "file", Old: before, New: after}}},
		)
		if !strings.Contains(got, "port=7379") || !strings.Contains(got, "port=7380") {
			t.Errorf("edit at %d: got %q, want both ports", at, got)
		}
	}
}
