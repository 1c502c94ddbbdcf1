package cli

import (
	"fmt"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestMessageKeepsContext(t *testing.T) {
	err := fmt.Errorf("list: %w; use --force", api.Errorf(api.Denied, "may not read routes"))
	if got, want := Message(err), "list: may not read routes; use --force"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
