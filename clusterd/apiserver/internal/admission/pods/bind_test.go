package pods

import (
	"encoding/json"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) { testkit.Main(m) }

// TestSetNodeInSpec checks that the result does not depend on whether the spec is extended or decoded.
func TestSetNodeInSpec(t *testing.T) {
	for name, spec := range map[string]string{
		"empty":                `{}`,
		"without a node":       `{"image":"n:1"}`,
		"with an empty node":   `{"image":"n:1","node":""}`,
		"node as a nested key": `{"env":{"node":"x"}}`,
		"node inside a string": `{"image":"\"node\""}`,
	} {
		t.Run(name, func(t *testing.T) {
			got, err := SetNodeInSpec(json.RawMessage(spec), "w1")
			if err != nil {
				t.Fatal(err)
			}

			var fields map[string]any
			if err := json.Unmarshal([]byte(spec), &fields); err != nil {
				t.Fatal(err)
			}

			fields["node"] = "w1"
			if want := state.Marshal(fields); !state.SameJSON(got, want) {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}
}
