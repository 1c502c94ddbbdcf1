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

	for _, command := range []string{"pause", "resume", "undelete", "pause namespace", "delete namespace"} {
		unanswered(t, "but -n names default", strings.Fields(command+" nights -n default")...)
	}

	ok(t, "describe", "namespace", "nights", "-n", "default")
	unanswered(t, "clusterd scale nights 0 --namespace ci", "pause", "nights", "-n", "ci")

	ok(t, "run", "nginx:1.27", "--name", "nights", "--no-wait")
	refused(t, "clusterd scale app/nights 0 -n default", "pause", "nights")
	refused(t, "clusterd resume namespace/nights", "resume", "nights")
	ok(t, "delete", "app", "nights")

	if out := ok(t, "resume", "nights", "-n", "nights"); !strings.Contains(out, "is not paused") {
		t.Errorf("got %q, want that no refused command has paused the namespace", out)
	}

	unanswered(t, "use namespace/<name>", "pause", "app/web")
	ok(t, "delete", "namespace", "nights")
}
