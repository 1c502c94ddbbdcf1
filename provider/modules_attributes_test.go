//go:build !race

package provider_test

import (
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/hcl/v2/hclsyntax"
	"github.com/hashicorp/terraform-plugin-go/tfprotov6"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/baseline"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// leftOut has the attributes that modules do not set. resources are patterns of MODULE/KIND.NAME.
var leftOut = []struct{ resources, attributes, reason string }{
	{"*/app.*", "driver per_node", "a driver or an app on each node is another kind of module"},
	{"*/service.* */secret.* */volume.* */namespace.*", "timeouts", "the variable is for the app"},
	{"*/secret.*", "data_wo binary_data_wo data_wo_version wait", "the cluster generates the values"},
	{"*/job.*", "driver", "only apps can be drivers"},
	{"postgres*/* redis-ha/* logs/* csi-s3/*", "devices", "their programs use no GPU"},
	{"*/namespace.*", "preview_of", "a preview cannot have its own quota or allow"},
	{"cron/job.*", "triggers wait on_create_failure", "apply starts no run of a job with a schedule"},
	{
		"postgres*/app.* redis-ha/app.* logs/app.* csi-s3/app.*",
		"command args working_dir hostname init_process host_users ignore_image_changes",
		"the module decides how its program runs",
	},
	{"postgres*/app.* redis-ha/app.*", "scale host_network", "the members have fixed names and ports"},
	{"postgres*/app.* redis-ha/app.*", "wait on_create_failure", "clients need it ready, and a failure its logs"},
	{"postgres*/service.* redis-ha/service.*", "all_ports auth_for pods", "clients reach only the database"},
	{"*/service.*", "apps resolves_to publish_not_ready", "the service is that of the module's app"},
	{"*/volume.*", "writers", "a second writer corrupts a database"},
	{"*-ha/volume.*", "node from before_copy share", "members are on different nodes, and copy each other's data"},
	{
		"postgres-ha/app.etcd postgres-ha/job.*",
		"args configs files cpu memory limits health ports init sidecars identities restart stop update sysctls " +
			"ulimits hostname host_network host_users init_process working_dir ignore_image_changes timeouts wait " +
			"on_create_failure deletion_protection schedule time_zone catch_up concurrency completions " +
			"parallelism deadline keep suspend triggers",
		"they are internal, and the variables are for the members",
	},
	{"logs/app.audit", "host_network", "the other collector of its node has the same ports"},
	{"logs/app.* csi-s3/app.*", "replicas scale stateful", "each node has one pod"},
	{"logs/* csi-s3/*", "adopt deletion_protection on_create_failure", "they have no data, and a new namespace"},
	{
		"logs/namespace.* csi-s3/namespace.*",
		"access backup defaults expires_after force_destroy previews",
		"the namespace has only the module's app",
	},
	{
		"registry-login/namespace.*",
		"access backup defaults expires_after force_destroy previews adopt deletion_protection",
		"the namespace has only the module's jobs",
	},
	{"registry-login/secret.*", "generate", "the registry chooses the password"},
	{
		"registry-login/role.* registry-login/login.*",
		"adopt timeouts assume_email_verified ca_certificate client_id max_ttl public_client_secret scopes ttl user",
		"they are only for the module's jobs",
	},
	{
		"registry-login/job.*",
		"args configs mounts devices health ports init sidecars restart stop sysctls ulimits hostname host_network " +
			"host_users init_process working_dir ignore_image_changes pull wait on_create_failure adopt " +
			"deletion_protection time_zone catch_up concurrency completions parallelism keep suspend",
		"the module decides how its script runs",
	},
}

func isLeftOut(resource, attribute string) bool {
	for _, entry := range leftOut {
		for pattern := range strings.FieldsSeq(entry.resources) {
			matches, _ := path.Match(pattern, resource) // an invalid pattern matches nothing
			if matches && slices.Contains(strings.Fields(entry.attributes), attribute) {
				return true
			}
		}
	}

	return false
}

// TestModulesSetEveryAttribute fails for a new attribute that a platform team could set only in a fork.
func TestModulesSetEveryAttribute(t *testing.T) {
	schemas := mustRespond(newServer(t).GetProviderSchema(t.Context(), &tfprotov6.GetProviderSchemaRequest{}))

	for _, module := range listModules(t, baseline.Manual{}) {
		for _, b := range listModuleBlocks(t, module, "resource") {
			resource := module + "/" + strings.TrimPrefix(strings.Join(b.Labels, "."), "clusterd_")

			for _, a := range schemas.ResourceSchemas[b.Labels[0]].Block.Attributes {
				if a.Optional && b.Body.Attributes[a.Name] == nil && !isLeftOut(resource, a.Name) {
					t.Errorf("%s does not set %s: pass a variable, or add it to leftOut", resource, a.Name)
				}
			}
		}
	}
}

func TestModulesDocumentTheirSourceAndVariables(t *testing.T) {
	for _, module := range listModules(t, baseline.Manual{}) {
		wanted := []string{"//examples/modules/" + module + "?ref=v"}
		for _, b := range listModuleBlocks(t, module, "variable") {
			wanted = append(wanted, "`"+b.Labels[0]+"`")
		}

		readme := readFile(t, testkit.Path("examples/modules/"+module+"/README.md"))
		for _, want := range wanted {
			if !strings.Contains(readme, want) {
				t.Errorf("the README of %s lacks %s", module, want)
			}
		}
	}
}

// listModules returns the names of the modules in examples/modules.
func listModules(t *testing.T, manual baseline.Manual) (names []string) {
	t.Helper()

	files, err := filepath.Glob(manual.Path("examples/modules/*/main.tf"))
	if err != nil || len(files) == 0 {
		t.Fatal("no modules found", err)
	}

	for _, file := range files {
		names = append(names, filepath.Base(filepath.Dir(file)))
	}

	return names
}

// listModuleBlocks returns the blocks of one type in a module.
func listModuleBlocks(t *testing.T, module, blockType string) (blocks []*hclsyntax.Block) {
	t.Helper()

	files, err := filepath.Glob(testkit.Path("examples/modules/" + module + "/*.tf"))
	if err != nil {
		t.Fatal(err)
	}

	for _, file := range files {
		blocks = append(blocks, parseBlocks(t, file, 1, readFile(t, file))...)
	}

	return slices.DeleteFunc(blocks, func(b *hclsyntax.Block) bool { return b.Type != blockType })
}
