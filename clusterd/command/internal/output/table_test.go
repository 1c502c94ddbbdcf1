package output

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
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
