package admission

import (
	"encoding/json"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
)

// TestSetNodeInSpec: the result does not depend on whether the spec is extended or decoded.
func TestSetNodeInSpec(t *testing.T) {
	for _, spec := range []string{
		`{}`, `{"image":"n:1"}`, `{"image":"n:1","node":""}`, `{"env":{"node":"x"}}`, `{"image":"\"node\""}`,
	} {
		got, err := SetNodeInSpec(json.RawMessage(spec), "w1")
		if err != nil {
			t.Fatal(err)
		}

		var want map[string]any
		if err := json.Unmarshal([]byte(spec), &want); err != nil {
			t.Fatal(err)
		}

		want["node"] = "w1"
		if !state.SameJSON(got, state.Marshal(want)) {
			t.Errorf("%s: %s", spec, got)
		}
	}
}
