package cli

import (
	"io"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
)

func TestJSONIsNeverStale(t *testing.T) {
	for format, want := range map[string]bool{output.Text: true, output.Wide: true, output.JSON: false} {
		env := New(nil, io.Discard, io.Discard)
		env.Format = format
		env.AllowStaleReads()

		if got := env.Cluster.onStale != nil; got != want {
			t.Errorf("%s may show the last known state: got %t, want %t", format, got, want)
		}
	}
}
