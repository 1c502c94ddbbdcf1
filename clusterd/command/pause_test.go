package command

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

func testPause(t *testing.T, c *testcluster.Cluster) {
	ns := &api.Namespace{Meta: api.Meta{Name: "nights"}}
	if _, err := client.Of(c.Client(), api.Namespaces).Put(t.Context(), ns); err != nil {
		t.Fatal(err)
	}

	for _, step := range [][2]string{
		{"pause nights", "namespace/nights is paused"},
		{"pause namespace/nights", "namespace/nights is paused"},
		{"get namespace nights", "paused"},
		{"resume nights", "namespace/nights is resumed"},
		{"resume nights", "namespace/nights is not paused"},
	} {
		if out := ok(t, strings.Fields(step[0])...); !strings.Contains(out, step[1]) {
			t.Errorf("%s: got %q, want %q", step[0], out, step[1])
		}
	}

	unanswered(t, "use namespace/<name>", "pause", "app/web")
	ok(t, "delete", "namespace", "nights")
}
