//go:build !race

package provider_test

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/terraform-plugin-testing/helper/resource"
	"github.com/hashicorp/terraform-plugin-testing/plancheck"
	"github.com/hashicorp/terraform-plugin-testing/terraform"
	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance/debversion"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/settings"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// publicKey is the start of an OpenPGP public key in base64, as an expression.
const publicKey = `"mDMEAA=="`

// TestJoin applies the example with a sensitive key that is unknown during plan, and lets a machine join with its
// user data. Neither the use of the token nor its removal changes the plan.
func TestJoin(t *testing.T) {
	requireTerraform(t)

	const join = "clusterd_join.w9"

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{})}
	tokens := client.Of(c.Client(), api.Tokens)

	example := mustReplace(t, readFile(t, testkit.Path("examples/resources/clusterd_join/resource.tf")),
		`filebase64("clusterd.gpg")`, "sensitive(terraform_data.key.output)")
	example += `resource "terraform_data" "key" { input = ` + publicKey + " }\n"

	withNode := example + `resource "clusterd_node" "w9" {
  name     = clusterd_join.w9.machine
  labels   = clusterd_join.w9.labels
  timeouts = { create = "2m" }
}
`
	withoutLabels := mustReplace(t, example, `labels         = { zone = "a" }`, `version = "0.2.0-rc1"`)

	var state map[string]string

	save := func(s *terraform.State) error {
		state = s.RootModule().Resources[join].Primary.Attributes
		return nil
	}

	apply(t,
		resource.TestStep{
			Config:           c.buildConfig("default", "%s", example),
			ConfigPlanChecks: expectPlan(join, plancheck.ResourceActionCreate),
			Check: resource.ComposeTestCheckFunc(save,
				resource.TestCheckResourceAttr(join, "version", daemon.Version())),
		},
		resource.TestStep{
			Config:      c.buildConfig("default", "%s", mustReplace(t, withNode, `"2m"`, `"1s"`)),
			ExpectError: matchWords("no machine with this name has joined", "is valid and unused", "cloud-init"),
		},
		resource.TestStep{
			PreConfig: func() {
				c.checkJoinToken(t, state["id"])
				c.bootMachine(t, state["user_data"])

				node, err := client.Of(c.Client(), api.Nodes).Get(t.Context(), "", "w9")
				if err != nil || node.Meta.Labels["zone"] != "a" {
					t.Fatalf("got the node %+v, %v, want one with the label zone = a", node, err)
				}
			},
			Config:           c.buildConfig("default", "%s", withNode),
			ConfigPlanChecks: expectPlan(join, plancheck.ResourceActionNoop),
		},
		resource.TestStep{
			PreConfig: func() {
				if err := tokens.Delete(t.Context(), "", state["id"], ""); err != nil { // like a day after its expiry
					t.Fatal(err)
				}
			},
			Config:   c.buildConfig("default", "%s", withNode),
			PlanOnly: true,
		},
		resource.TestStep{
			Config:           c.buildConfig("default", "%s", withoutLabels),
			ConfigPlanChecks: expectPlan(join, plancheck.ResourceActionDestroyBeforeCreate),
			Check: resource.ComposeTestCheckFunc(save,
				resource.TestMatchResourceAttr(join, "user_data", regexp.MustCompile(`nodeagent=0\.2\.0~rc1\n`))),
		},
		resource.TestStep{ // the cluster now has another version than the state, like after an upgrade
			Config:   c.buildConfig("default", "%s", mustReplace(t, withoutLabels, `version = "0.2.0-rc1"`, "")),
			PlanOnly: true,
		},
	)

	if _, err := tokens.Get(t.Context(), "", state["id"]); !api.Is(err, api.NotFound) {
		t.Errorf("read the unused token after destroy: got %v, want that it does not exist", err)
	}
}

// TestJoinPool keeps the token through changes of the pool and the version, and the nodes through a new token.
func TestJoinPool(t *testing.T) {
	requireTerraform(t)

	const join = "clusterd_join.web"

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{})}
	configure := func(zone, version string) string {
		return c.buildConfig("default", `resource "clusterd_node_pool" "web" {
  name      = "web"
  max_nodes = 5
  labels    = { zone = %q }
}
resource "clusterd_join" "web" {
  pool           = clusterd_node_pool.web.name
  version        = %s
  repository_url = "https://example.com"
  repository_key = %s
}
`, zone, version, publicKey)
	}

	var state map[string]string

	boot := func(s *terraform.State) error {
		state = s.RootModule().Resources[join].Primary.Attributes
		c.bootMachine(t, state["user_data"])

		return nil
	}

	apply(t,
		resource.TestStep{Config: configure("a", `"0.0.1"`), Check: boot},
		resource.TestStep{
			Config:           configure("b", `"0.0.1"`),
			ConfigPlanChecks: expectPlan(join, plancheck.ResourceActionNoop),
		},
		resource.TestStep{ // the cluster has another version than the state, like after an upgrade
			Config:           configure("b", "null"),
			ConfigPlanChecks: expectPlan(join, plancheck.ResourceActionUpdate),
			Check: resource.ComposeTestCheckFunc(boot, resource.TestMatchResourceAttr(join, "user_data",
				regexp.MustCompile(regexp.QuoteMeta("nodeagent="+debversion.Convert(daemon.Version()))))),
		},
		resource.TestStep{
			Config:      configure("b", "null") + `resource "clusterd_node" "own" { name = "web-0" }`,
			ExpectError: matchWords("must be those of node pool web"),
		},
		resource.TestStep{
			PreConfig:        func() { c.runCommand(t, "delete token "+state["id"]) },
			Config:           configure("b", "null"),
			ConfigPlanChecks: expectPlan(join, plancheck.ResourceActionCreate),
			Check:            boot,
		},
	)

	nodes, _, err := client.Of(c.Client(), api.Nodes).List(t.Context(), "", nil)
	if err != nil || len(nodes) != 3 || nodes[0].Meta.Labels["zone"] != "b" {
		t.Errorf("got the nodes %+v, %v, want three in zone b", nodes, err)
	}
}

// matchWords returns a pattern for phrases in this order, wherever Terraform breaks their lines.
func matchWords(phrases ...string) *regexp.Regexp {
	return regexp.MustCompile("(?is)" + strings.ReplaceAll(strings.Join(phrases, ".*"), " ", `\s+`))
}

// checkJoinToken checks that a token has the default limits.
func (c *cluster) checkJoinToken(t *testing.T, name string) {
	t.Helper()

	token, err := client.Of(c.Client(), api.Tokens).Get(t.Context(), "", name)
	if err != nil {
		t.Fatal(err)
	}

	spec := token.Spec
	lifetime := spec.ExpiresAt.Sub(token.Meta.CreatedAt).Round(5 * time.Minute)

	if spec.Role != api.RoleNode || spec.Name != "w9" || spec.MaxUses != 1 || lifetime != time.Hour {
		t.Errorf("got the token %+v, want one use by the node w9 within an hour", spec)
	}
}

// bootMachine starts a simulated node with the settings in user data, which it reads like nodeagent.
func (c *cluster) bootMachine(t *testing.T, userData string) {
	t.Helper()

	file := filepath.Join(t.TempDir(), "nodeagent.hcl")
	if err := os.WriteFile(file, []byte(findWrittenFile(t, userData, "nodeagent.hcl")), 0o600); err != nil {
		t.Fatal(err)
	}

	cmd := &cobra.Command{Run: func(*cobra.Command, []string) {}}
	name := cmd.Flags().String("name", "", "")
	prefix := cmd.Flags().String("name-prefix", "", "")
	servers := cmd.Flags().String("server", "", "")

	settings.Attach(cmd)
	cmd.SetArgs([]string{"--config", file})

	if err := cmd.Execute(); err != nil {
		t.Fatal(err)
	}

	_, token, _ := strings.Cut(findWrittenFile(t, userData, "nodeagent.env"), "CLUSTERD_JOIN_TOKEN=")
	c.JoinNode(cmp.Or(*name, fmt.Sprint(*prefix, "-", len(c.Nodes))), strings.Split(*servers, ","), token)
}

// findWrittenFile returns the content of a file in /etc/clusterd that user data writes.
func findWrittenFile(t *testing.T, userData, name string) string {
	t.Helper()

	entry := regexp.MustCompile(`(?s) /etc/clusterd/` + name + ` <<'END'\n(.*?) *END\n`)

	match := entry.FindStringSubmatch(userData)
	if match == nil {
		t.Fatalf("the user data does not write %s:\n%s", name, userData)
	}

	return match[1]
}

func TestJoinRejectsInvalidArguments(t *testing.T) {
	requireTerraform(t)

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{})}
	config := c.buildConfig("default", "")
	want := map[string]string{}

	for attribute, mistake := range map[string]string{
		"machine":        `"w1\nruncmd:"`,
		"labels":         `{ zone = "a\"b" }`,
		"servers":        `["10.0.0.1", "$(id)"]`,
		"repository_url": `"https://example.com\nTrusted: yes"`,
		"repository_key": `"clusterd.gpg"`,
		"version":        `"1; id"`,
		"ttl":            `"1s"`,
		"pool":           `""`,
	} {
		arguments := map[string]string{
			"machine":        `"w1"`,
			"repository_url": `"https://example.com"`,
			"repository_key": publicKey,
		}
		arguments[attribute] = mistake

		config += fmt.Sprintf("resource \"clusterd_join\" %q {\n", attribute)
		for name, value := range arguments {
			config += name + " = " + value + "\n"
		}

		config += "}\n"
		want["clusterd_join."+attribute] = "Invalid " + attribute
	}

	checkPlanErrors(t, config, want)
}
