//go:build !race

package provider_test

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
)

// guidesWithMachines have commands that need real machines. The values are sections that are not applied.
var guidesWithMachines = map[string][]string{
	"README.md":                  nil,
	"docs/guides/first-app.md":   nil,
	"docs/guides/monitoring.md":  nil,
	"docs/guides/networks.md":    nil,
	"docs/guides/queues.md":      nil,
	"docs/guides/quick-start.md": {"Network settings"}, // needs Let's Encrypt
	"docs/guides/shop.md":        nil,
	"docs/guides/stateful.md":    nil,
	"docs/guides/storage.md":     nil,
}

var (
	// resourceBlock matches a resource or data source, and captures its address.
	resourceBlock = regexp.MustCompile(`(?ms)^((?:resource|data) "clusterd_\w+" "\w+") \{\n.*?^\}\n`)
	// readersInput matches the files and variables that the reader of a guide provides.
	readersInput = regexp.MustCompile(`\bfile\("[^"]+"\)|\bvar\.\w+`)
)

// testGuideResources applies and destroys the resources of guidesWithMachines. No step may warn.
func testGuideResources(t *testing.T, shared *cluster) {
	for guide, skipped := range guidesWithMachines {
		if !shared.manual.ShouldApply(guide) {
			continue
		}

		t.Run(strings.TrimSuffix(filepath.Base(guide), ".md"), func(t *testing.T) {
			t.Parallel()

			c := startImitatingCluster(t, shared)
			c.loadImage(t, api.DefaultNamespace, "web", "code")

			w := newWorkspace(t, c.provider(), c.Env())
			for _, config := range listConfigs(t, c.manual.Path(guide), skipped) {
				w.write("main.tf", readersInput.ReplaceAllString(config, `"of the reader"`))
				w.applyWithoutWarnings()
			}

			volumes, _, err := client.Of(c.Client(), api.Volumes).List(t.Context(), api.DefaultNamespace, nil)
			if err != nil {
				t.Fatal(err)
			}

			for _, v := range volumes {
				c.runCommand(t, "unprotect volume/"+v.Meta.Name)
			}

			w.runWithoutWarnings("destroy", "-auto-approve")
		})
	}
}

// testDjangoExample applies the example of the guide Your own code, and a release. make test-vm runs its code.
func testDjangoExample(t *testing.T, shared *cluster) {
	c := startImitatingCluster(t, shared)

	w := newWorkspace(t, c.provider(), c.Env())
	if err := os.CopyFS(filepath.Join(w.dir, "examples"), os.DirFS(c.manual.Path("examples"))); err != nil {
		t.Fatal(err)
	}

	w.write("main.tf", `module "django" {
  source      = "./examples/django"
  host        = "files.example.com"
  webhook     = "http://127.0.0.1:1"
  backup_to   = "s3:https://s3.example.com/backups"
  backup_keys = { RESTIC_PASSWORD = "a", AWS_ACCESS_KEY_ID = "b", AWS_SECRET_ACCESS_KEY = "c" }
}`)
	w.run(0, "get")

	for _, code := range []string{"first", "second"} {
		c.loadImage(t, api.DefaultNamespace, "files", code)
		w.applyWithoutWarnings()
	}
}

// listConfigs returns the resources of a guide as configurations. One that is declared again starts the next.
func listConfigs(t *testing.T, guide string, skipped []string) (configs []string) {
	t.Helper()

	resources := map[string]string{}
	join := func() string { return strings.Join(slices.Sorted(maps.Values(resources)), "") }

	for _, b := range guidetest.Blocks(t, guide) {
		if slices.Contains(skipped, b.Section) {
			continue
		}

		for _, match := range resourceBlock.FindAllStringSubmatch(b.Text, -1) {
			if resources[match[1]] != "" {
				configs = append(configs, join())
			}

			resources[match[1]] = match[0]
		}
	}

	if len(resources) == 0 {
		t.Fatal("the guide has no resources")
	}

	return append(configs, join())
}
