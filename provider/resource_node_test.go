//go:build !race

package provider_test

import (
	"fmt"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/hashicorp/terraform-plugin-testing/helper/resource"
	"github.com/hashicorp/terraform-plugin-testing/plancheck"
	"github.com/hashicorp/terraform-plugin-testing/terraform"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestNode waits for a machine, then labels, cordons, drains and uncordons it. Destroy drains and
// deletes the node. The first step is the example of the documentation.
func TestNode(t *testing.T) {
	requireTerraform(t)

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{Nodes: 1})}
	nodes := client.Of(c.Client(), api.Nodes)
	const w9 = "clusterd_node.w9"
	step := func(rest string, action plancheck.ResourceActionType, checks ...resource.TestCheckFunc) resource.TestStep {
		return resource.TestStep{
			Config: c.buildConfig("default",
				"resource \"clusterd_node\" \"w9\" {\n  name = \"w9\"\n%s\n}\n", rest),
			ConfigPlanChecks: expectPlan(w9, action),
			Check:            resource.ComposeTestCheckFunc(checks...),
		}
	}

	node := func() *api.Node {
		n, err := nodes.Get(t.Context(), "", "w9")
		if err != nil {
			t.Fatal(err)
		}

		return n
	}
	notJoined := resource.TestStep{
		Config:      step(`timeouts = { create = "1s" }`, plancheck.ResourceActionCreate).Config,
		ExpectError: regexp.MustCompile(`(?s)no\s+machine\s+with\s+this\s+name`),
	}
	apply(t, notJoined)
	c.AddNode("w9") // it becomes ready shortly after
	example := readFile(t, filepath.Join(testkit.Path("examples/resources/clusterd_node"), "resource.tf"))
	apply(t,
		resource.TestStep{
			Config:           c.buildConfig("default", "%s", example),
			ConfigPlanChecks: expectPlan(w9, plancheck.ResourceActionCreate),
			Check: resource.ComposeTestCheckFunc(
				resource.TestCheckResourceAttr(w9, "id", "w9"),
				resource.TestCheckResourceAttrSet(w9, "address")),
		},
		resource.TestStep{
			ResourceName:            w9,
			ImportState:             true,
			ImportStateVerify:       true,
			ImportStateVerifyIgnore: []string{"claim", "timeouts"},
		},
		step(`  labels   = { zone = "b" }
  cordoned = true`, plancheck.ResourceActionUpdate),
		step(`  drain = { deadline = "1m" }`, plancheck.ResourceActionUpdate, func(*terraform.State) error {
			if d := node().Status.Drain; d == nil || d.Phase != api.DrainDone {
				t.Errorf("apply returned before the end of the drain: %+v", d)
			}

			return nil
		}),
		step(``, plancheck.ResourceActionUpdate, func(*terraform.State) error {
			if n := node(); n.Spec.Drain != nil || n.Spec.Cordoned || len(n.Meta.Labels) > 0 {
				t.Errorf("the node still has %+v and labels %v", n.Spec, n.Meta.Labels)
			}

			return nil
		}),
	)

	if _, err := nodes.Get(t.Context(), "", "w9"); !api.Is(err, api.NotFound) {
		t.Errorf("the node still exists after destroy (%v)", err)
	}
}

// TestBlockedDrainFailsTheApply drains the only member that has found a node.
func TestBlockedDrainFailsTheApply(t *testing.T) {
	requireTerraform(t)

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{})}
	c.AddNode("w9")

	apps := client.Of(c.Client(), api.Apps)
	db := &api.App{Meta: api.Meta{Namespace: "default", Name: "db"}}
	db.Spec = api.AppSpec{Replicas: new(2), Stateful: &api.Stateful{}}
	db.Spec.Image = "nginx:1"
	db.Spec.Placement = &api.Placement{OnePer: api.DomainNode}

	if _, err := apps.Create(t.Context(), db); err != nil {
		t.Fatal(err)
	}

	testkit.Eventually(t, "a member is ready", func() bool {
		now, err := apps.Get(t.Context(), "default", "db")
		return err == nil && now.Status.Ready == 1
	})

	w := newWorkspace(t, buildProvider(t), c.Env())
	w.env["CLUSTERD_ACCEPT_EFFECTS"] = "node/w9" // the app has no other node

	const config = "resource \"clusterd_node\" \"w9\" {\n  name = \"w9\"\n  drain = { %s }\n}\n"

	w.write("main.tf", fmt.Sprintf(config, `deadline = "1s"`))
	w.expect(1, "apply -auto-approve", "missing db-")

	w.write("main.tf", fmt.Sprintf(config, "force = true"))
	w.expect(0, "apply -auto-approve", "1 added, 0 changed, 0 destroyed")
}

// TestNodeAttributes runs the attribute tests for nodes. The machine must join before the node is
// created, and again after it was deleted.
func TestNodeAttributes(t *testing.T) {
	requireTerraform(t)

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{})}
	c.AddNode("w9")

	n, err := client.Of(c.Client(), api.Nodes).Get(t.Context(), "", "w9")
	if err != nil {
		t.Fatal(err)
	}

	s := &attributeCase{
		kind: api.Nodes.Info(),
		base: `{"name": "w9"}`,
		changes: []string{
			`{"cordoned": true}`,
			`{"labels": {"zone": "b"}}`,
			`{"taints": {"dedicated": "shop:no_schedule"}}`,
			`{"drain": {"deadline": "1m"}}`,
			`{"drain": {"deadline": "1m", "volumes": "wait"}}`,
			`{"drain": {"deadline": "1m", "volumes": "wait", "force": true}}`,
			`{"subnet": "` + n.Effective.Subnet + `"}`,
			`{"drain": {"deadline": "1m", "volumes": "wait", "reboot": "boot-1"}}`,
			`{"drain": {"deadline": "1m", "volumes": "wait", "surplus": true}}`,
			`{"adopt": true}`, `{"timeouts": {"create": "2m", "update": "2m", "delete": "1m"}}`,
		},
		replacements: []string{`{"name": "w10"}`},
		restore:      func() { c.AddNode("w9") },
	}
	t.Run("attributes", func(t *testing.T) { s.run(t, c) })
}
