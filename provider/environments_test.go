//go:build !race

package provider_test

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

const copiesSection = "Start from production's data"

// publishModules tags a copy of the modules, and lets Git find it at the address of the guide. The branch then
// loses them, so that only the tag works.
const publishModules = `
git config --global user.name test
git config --global user.email test@example.com
git config --global "url.file://$PWD/origin.insteadOf" https://git.example.com/platform/clusterd.git
git init origin
mkdir origin/examples
cp -r "$MODULES" origin/examples
(cd origin && git add . && git commit -m release && git tag v0.1.0 && git rm -r examples && git commit -m later)
`

// testEnvironmentsGuide executes the guide "Staging and production" while production is the selected cluster.
func testEnvironmentsGuide(t *testing.T, shared *cluster) {
	testkit.Require(t, testkit.Program("git"))

	session := guidetest.NewSession(t, append(installProvider(t, shared),
		"CLUSTERD_CREDENTIALS_FILE="+filepath.Join(t.TempDir(), "credentials"),
		"GIT_CONFIG_GLOBAL="+filepath.Join(t.TempDir(), "gitconfig"),
		"MODULES="+testkit.Path("examples/modules"),
	)...)

	run := func(script string) { session.Follow(t, []guidetest.Block{{Language: "sh", Text: script}}) }
	run(publishModules)

	clusters := map[string]*cluster{}

	for _, name := range []string{"staging", "production"} {
		c := testcluster.Start(t, testcluster.Config{Nodes: 1})
		clusters[name] = &cluster{Cluster: c}

		run(fmt.Sprintf("echo %s | clusterd login %s --cluster %s --cacert %s --token-stdin",
			c.Token(), c.URLs()[0], name, c.CAFile()))
	}

	// Copies need real nodes. TestPreviewStartsFromAnonymizedProduction has them.
	blocks := guidetest.Blocks(t, testkit.Path("docs/guides/environments.md"))
	copies := slices.IndexFunc(blocks, func(b guidetest.Block) bool { return b.Section == copiesSection })
	session.Follow(t, blocks[:copies])

	for name, want := range map[string]int{"staging": 2, "production": 3} {
		app := clusters[name].getApp(t, api.DefaultNamespace, "web")
		if got := api.Deref(app.Spec.Replicas); got != want {
			t.Errorf("%s has %d replicas, want %d", name, got, want)
		}

		if len(app.Spec.Ports) != 2 || app.Meta.Labels["team"] != "shop" {
			t.Errorf("%s has the ports %v and labels %v, want the wrapper's", name, app.Spec.Ports, app.Meta.Labels)
		}
	}

	run("terraform destroy -auto-approve")
}
