package output

import (
	"bytes"
	"encoding/json"
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/diff"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/golden"
)

// TestObjectTable prints the objects of each kind as a normal table, a wide one, and one
// with namespaces.
func TestObjectTable(t *testing.T) {
	golden.Cases(t, "testdata/tables.txtar", func(t *testing.T, name string, in []byte) string {
		kind, err := api.Lookup(name)
		if err != nil {
			t.Fatal(err)
		}

		var list struct{ Items []json.RawMessage }
		if err := json.Unmarshal(in, &list); err != nil {
			t.Fatal(err)
		}

		var b bytes.Buffer
		for _, opts := range []TableOptions{{}, {Wide: true}, {Namespace: kind.Info().Scope == api.Namespaced}} {
			table, err := NewObjectTable(kind, list.Items, opts)
			if err != nil {
				t.Fatal(err)
			}

			if err := table.Print(&b); err != nil {
				t.Fatal(err)
			}

			b.WriteByte('\n')
		}

		return b.String()
	})
}

func TestFormatChanges(t *testing.T) {
	before := json.RawMessage(`{"image":"nginx:1.0","replicas":3,"args":["-a"],"health":{"http":"/"}}`)
	after := json.RawMessage(`{"image":"nginx:2.0","replicas":3,"args":["-a","a && b"],"env":{"LEVEL":"info"}}`)

	want := []string{
		`~ args ["-a"] -> ["-a","a && b"]`,
		`+ env.LEVEL info`,
		`- health {"http":"/"}`,
		`~ image nginx:1.0 -> nginx:2.0`,
	}

	if got := FormatChanges(diff.Specs(before, after, "")); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}

	if got := FormatChanges(diff.Specs(before, before, "")); got != nil {
		t.Errorf("equal specs: got %q, want none", got)
	}
}
