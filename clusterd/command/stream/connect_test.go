package stream

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/tunnel"
)

func TestMissingDebugRouteNamesTheOldMachine(t *testing.T) {
	for body, want := range map[string]string{
		"404 page not found\n":                          "node w1 is too old for --image",
		`{"status":404,"detail":"the API has no path"}`: "the server is too old for --image",
	} {
		err := explainMissingDebugRoute(&tunnel.StatusError{Status: 404, Body: []byte(body)}, "w1")
		if !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %q, want %q", body, err, want)
		}
	}
}
