//go:build !race

package provider_test

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// lostConfiguration has what a second write would change: a password that differs on every run, an image that a
// pipeline deploys, and a tag that moves.
const lostConfiguration = `
module "db" {
  source   = %q
  for_each = toset(["a", "b"])
  name     = "db-${each.key}"
  storage  = "256Mi"
  update   = { healthy_for = "0s" }
}
resource "clusterd_secret" "key" {
  name            = "key"
  data_wo         = { key = uuid() }
  data_wo_version = 1
}
resource "clusterd_app" "web" {
  for_each             = { deployed = "nginx:1", moved = "own:1" }
  name                 = each.key
  image                = each.value
  ignore_image_changes = each.key == "deployed"
  secrets              = { KEY = clusterd_secret.key.refs["key"], DB = module.db["a"].password }
  update               = { healthy_for = "0s" }
}
`

// testLostState rebuilds a state in another directory. Nothing but claims may change, and only those of that state.
func testLostState(t *testing.T, shared *cluster) {
	c := startImitatingCluster(t, shared)
	lost := newWorkspace(t, shared.provider(), c.Env())
	next := newWorkspace(t, shared.provider(), c.Env())
	other := newWorkspace(t, shared.provider(), c.Env())

	for _, w := range []*workspace{lost, next} {
		w.declareResources("a", "")
		w.write("lost.tf", fmt.Sprintf(lostConfiguration, testkit.Path("examples/modules/postgres")))
		w.run(0, "get")
	}

	c.loadImage(t, api.DefaultNamespace, "own:1", "first")
	lost.expect(0, "apply -auto-approve")
	c.loadImage(t, api.DefaultNamespace, "own:1", "second")
	c.runCommand(t, "set image app/deployed nginx:2")
	c.awaitRollouts(t, api.DefaultNamespace)

	theirs := `resource "clusterd_volume" "theirs" {` + "\nname = \"theirs\"\nsize = \"64Mi\"\n}\n"
	other.write("main.tf", theirs)
	other.expect(0, "apply -auto-approve")

	before := c.listVersions(t)
	next.env["CLUSTERD_LOST_STATE"] = "another," + lostStateRE.FindStringSubmatch(next.run(1, "plan"))[1]

	next.write("theirs.tf", theirs)
	next.expect(1, "plan", "Volume default/theirs already exists")
	next.write("theirs.tf", "")

	next.expect(0, "apply -auto-approve", "will be recovered")
	next.expect(2, "plan -detailed-exitcode", `clusterd_app.web["moved"] will be updated`, "0 to add, 1 to change")

	if diff := cmp.Diff(before, c.listVersions(t)); diff != "" {
		t.Errorf("the recovery has changed objects (-before +after):\n%s", diff)
	}

	c.loadImage(t, api.DefaultNamespace, "own:1", "first")
	next.expect(0, "plan -detailed-exitcode")
	lost.expect(0, "plan", "is managed by another configuration")

	// A variable that stays set must not turn a replacement into a recovery.
	other.write("main.tf", theirs+`resource "clusterd_secret" "key" { name = "key" }`)
	next.env["CLUSTERD_LOST_STATE"] = lostStateRE.FindStringSubmatch(other.run(0, "plan"))[1]
	next.expect(1, "plan -replace=clusterd_secret.key", "Unset CLUSTERD_LOST_STATE")
}

// listVersions returns the UID and the generation of the objects that are not being deleted.
func (c *cluster) listVersions(t *testing.T) map[string]string {
	t.Helper()

	versions := map[string]string{}

	for _, kind := range []string{"apps", "jobs", "pods", "secrets", "configs", "volumes", "services", "tokens"} {
		var list struct {
			Items []struct {
				Meta api.Meta `json:"meta"`
			} `json:"items"`
		}
		if err := c.Client().Call(t.Context(), http.MethodGet, "/v1/"+kind, nil, nil, &list); err != nil {
			t.Fatal(err)
		}

		for _, o := range list.Items {
			if !o.Meta.IsDeleting() {
				versions[kind+"/"+o.Meta.Name] = fmt.Sprint(o.Meta.UID, " ", o.Meta.Generation)
			}
		}
	}

	return versions
}
