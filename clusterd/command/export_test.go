package command

import (
	"strings"
	"testing"
)

// testExport checks which objects clusterd export selects.
func testExport(t *testing.T) {
	const web = `resource "clusterd_app" "web" {
  name      = "web"
  namespace = "default"
  image     = "nginx:1.27"
  replicas  = 2
}
`
	if out := ok(t, "export", "hcl", "app/web"); out != web {
		t.Errorf("export of an app: got\n%swant\n%s", out, web)
	}

	out := ok(t, "export", "hcl", "--import")
	if out != "import {\n  to = clusterd_app.web\n  id = \"default/web\"\n}\n\n"+web {
		t.Errorf("export of a namespace: got\n%swant the app with an import block", out)
	}

	out = ok(t, "export", "hcl", "roles", "role/deployer", "nodes")
	if strings.Count(out, `"clusterd_role" "deployer"`) != 1 || strings.Count(out, `"clusterd_node"`) != 2 {
		t.Errorf("export of kinds: got\n%swant the role deployer once, and 2 nodes", out)
	}

	refused(t, "the cluster creates pods", "export", "hcl", "pod/"+podNames(t)[0])
	refused(t, "app/default/nope", "export", "hcl", "app/web", "app/nope")
}
