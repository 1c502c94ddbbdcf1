//go:build !race

package provider_test

import (
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	controlplane "github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// expect runs a command, and checks its exit code and that its output has all texts.
func (w *workspace) expect(code int, command string, texts ...string) {
	w.t.Helper()

	out := w.run(code, strings.Fields(command)...)
	for _, text := range texts {
		if !strings.Contains(flattenOutput(out), text) {
			w.t.Fatalf("terraform %s: want %q in\n%s", command, text, out)
		}
	}
}

// followRecoveryGuide runs the Terraform commands in a section of the guide, and confirms their questions.
func (w *workspace) followRecoveryGuide(t *testing.T, section string, replacements ...string) {
	t.Helper()

	for _, b := range guidetest.Blocks(t, testkit.Path("docs/guides/disaster-recovery.md")) {
		if b.Section != section || b.Language != "sh" {
			continue
		}

		for line := range strings.Lines(strings.NewReplacer(replacements...).Replace(b.Text)) {
			shell := *w
			shell.env = maps.Clone(w.env)
			shell.env["TF_CLI_ARGS_apply"] = "-auto-approve"

			variable, command, _ := strings.Cut(line, "terraform ")
			if name, value, isSet := strings.Cut(strings.TrimSpace(variable), "="); isSet {
				shell.env[name] = value
			}

			shell.expect(0, command)
		}
	}
}

// isOnlyImport reports whether a plan imports count objects, and changes nothing but their claims.
func isOnlyImport(plan string, count int) bool {
	// OpenTofu 1.11 marks all write-only attributes of a resource that changes, although it cannot compare them.
	if version, _ := readProgramVersion(); version.isOpenTofu() {
		plan = regexp.MustCompile(`~ \w+ += \(write-only attribute\)`).ReplaceAllString(plan, "")
	}

	changes := regexp.MustCompile(`(?m)^ {4,}[~+-] `).FindAllString(plan, -1)
	summary := fmt.Sprintf("%[1]d to import, 0 to add, %[1]d to change, 0 to destroy", count)

	return strings.Contains(plan, summary) && len(changes) == count && strings.Count(plan, "~ claim ") == count
}

func declareConfig(name, rest string) string {
	return fmt.Sprintf("resource \"clusterd_config\" %q {\nname = %[1]q\ndata = { a = \"1\" }\n%s\n}\n", name, rest)
}

func declareImport(address, id string) string {
	return fmt.Sprintf("import {\nto = %s\nid = %q\n}\n", address, id)
}

// testImportTakesOver imports objects of every type from a state, which then neither updates nor deletes them.
func testImportTakesOver(t *testing.T, shared *cluster) {
	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{Nodes: 2})}
	previous := newWorkspace(t, shared.provider(), c.Env())
	next := newWorkspace(t, shared.provider(), c.Env())

	var refusals, kept []string

	for kind, body := range everyResource {
		name := getObjectName(kind)
		text := fmt.Sprintf("resource \"clusterd_%s\" \"a\" {\nname = %q\n%s\n}\n", kind, name, body)
		previous.write(kind+".tf", text)
		next.write(kind+".tf", text+declareImport("clusterd_"+kind+".a", name))

		k, _ := api.Lookup(kind)
		if k.Info().Scope == api.Namespaced {
			name = "default/" + name
		}

		summary := k.Info().Name + " " + name + " is managed by another configuration"
		refusals = append(refusals, "Error: "+summary)
		kept = append(kept, summary+", and will not be deleted")
	}

	previous.expect(0, "apply -auto-approve")
	before := c.getUIDs(t)

	for kind := range everyResource {
		previous.write(kind+"_override.tf", `resource "clusterd_`+kind+`" "a" { labels = { by = "previous" } }`)
	}

	next.expect(0, "plan -out=import", "over from its previous state")
	previous.expect(0, "plan -out=update") // the plan of the import has changed nothing
	next.expect(0, "apply import")

	job, err := client.Of(c.Client(), api.Jobs).Get(t.Context(), "default", "thing")
	if err != nil || job.Meta.Generation != 1 {
		t.Errorf("got the job %+v (%v), want generation 1: an import must not run it again", job, err)
	}

	previous.expect(1, "apply update", refusals...)
	previous.expect(1, "plan -refresh=false", append(refusals, "removed {", "adopt = true")...)
	previous.expect(0, "destroy -auto-approve -refresh=false", kept...)

	if now := c.getUIDs(t); !maps.Equal(now, before) {
		t.Errorf("the objects are %v, want %v", now, before)
	}

	next.expect(0, "plan -detailed-exitcode")
}

// testTakeBack moves an app with the command terraform import, and back with adopt.
func testTakeBack(t *testing.T, c *cluster) {
	ns := c.createNamespace(t)
	first := newWorkspace(t, c.provider(), c.Env())
	second := newWorkspace(t, c.provider(), c.Env())

	declare := func(w *workspace, image string, adopts bool) {
		w.write("main.tf", c.buildConfig(ns, `resource "clusterd_app" "web" {
  name   = "web"
  image  = %q
  adopt  = %t
  update = { healthy_for = "0s" }
}`, image, adopts))
	}

	declare(first, "nginx:1", false)
	first.expect(0, "apply -auto-approve")

	// The takeover outlasts a rollback, and a change without Terraform.
	declare(second, "exit-3:1", false)
	second.expect(0, "import clusterd_app.web web")
	second.expect(1, "apply -auto-approve", "rolled back")
	c.awaitRollback(t, ns, "web")
	c.writeApp(t, ns, "web", func(a *api.App) { a.Spec.Replicas = new(2) })
	second.expect(0, "plan")

	declare(second, "nginx:2", true)
	second.expect(0, "apply -auto-approve")
	first.expect(1, "plan", "To take it back, set adopt = true")

	declare(first, "nginx:1", true)
	first.expect(0, "apply -auto-approve", "will be adopted")
	second.expect(1, "plan", "terraform state rm") // an adopt that was left on takes nothing

	second.write("main.tf", "removed {\nfrom = clusterd_app.web\nlifecycle { destroy = false }\n}\n")
	second.expect(0, "apply -auto-approve")
	first.expect(0, "destroy -auto-approve", "1 destroyed")
	c.checkAppDeleted(t, ns, "web")
}

// testRebuiltCluster uses a state with another cluster: by mistake, and then as the recovery guide says.
func testRebuiltCluster(t *testing.T, shared *cluster) {
	lost := testcluster.Start(t, testcluster.Config{})
	rebuilt := testcluster.Start(t, testcluster.Config{})

	var me api.Me
	if err := lost.Client().Call(t.Context(), http.MethodGet, "/v1/me", nil, nil, &me); err != nil {
		t.Fatal(err)
	}

	w := newWorkspace(t, shared.provider(), lost.Env())
	w.write("old.tf", declareConfig("old", ""))
	w.expect(0, "apply -auto-approve")
	w.write("new.tf", declareConfig("new", ""))
	w.expect(0, "plan -out=creation")

	maps.Copy(w.env, rebuilt.Env())
	w.env["CLUSTERD_LOST_CLUSTER"] = "a-third"
	w.expect(1, "apply creation", "cluster_id", me.Cluster.ID)
	w.expect(1, "apply -auto-approve", lost.URL(), rebuilt.URL(), "CLUSTERD_LOST_CLUSTER="+me.Cluster.ID)
	w.expect(1, "apply -auto-approve -refresh=false", lost.URL(), rebuilt.URL())

	configs, _, err := client.Of(rebuilt.Client(), api.Configs).List(t.Context(), "default", nil)
	if err != nil || len(configs) > 0 {
		t.Fatalf("the other cluster has %d configs (%v), want none", len(configs), err)
	}

	w.followRecoveryGuide(t, "Rebuild a cluster without a snapshot", "k3xq7m2a", me.Cluster.ID)
	w.expect(0, "plan -detailed-exitcode")
}

// testRestoredCluster restores a snapshot that is older than all claims of a state, at another address.
func testRestoredCluster(t *testing.T, shared *cluster) {
	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{Etcd: true})}
	createObject(t, c, api.Configs, &api.Config{
		Meta: api.Meta{Namespace: "default", Name: "imported"},
		Spec: api.ConfigSpec{Data: map[string]string{"a": "1"}},
	})

	previous := newWorkspace(t, shared.provider(), c.Env())
	previous.write("main.tf", declareConfig("adopted", ""))
	previous.expect(0, "apply -auto-approve")

	w := newWorkspace(t, shared.provider(), c.Env())
	w.write("main.tf",
		declareConfig("recreated", "")+declareConfig("replaced", "lifecycle { create_before_destroy = true }"))
	w.expect(0, "apply -auto-approve")

	snapshot := filepath.Join(t.TempDir(), "cluster.snap")
	c.runCommand(t, "snapshot save "+snapshot+" --passphrase-file "+c.CAFile()) // any text will do

	w.write("later.tf", declareConfig("adopted", "adopt = true")+declareConfig("new", "")+
		declareConfig("imported", "")+declareImport("clusterd_config.imported", "imported"))
	w.expect(0, "apply -auto-approve -replace=clusterd_config.recreated -replace=clusterd_config.replaced")

	c.Server.Stop()

	env := startRestored(t, snapshot, filepath.Join(filepath.Dir(c.CAFile()), "keys.json"))
	maps.Copy(w.env, env)
	maps.Copy(previous.env, env)

	w.expect(0, "plan", "1 to add, 4 to change, 0 to destroy")
	w.followRecoveryGuide(t, "Terraform after a restore")
	w.expect(0, "plan -detailed-exitcode")
	previous.expect(0, "plan", "is managed by another configuration")
}

// startRestored starts a server from a snapshot, and returns the environment with its address and admin token.
func startRestored(t *testing.T, snapshot, keys string) map[string]string {
	t.Helper()

	cfg := controlplane.Config{
		Name:    "s1",
		DataDir: t.TempDir(),
		Listen:  testkit.FreeAddress(t),
		Peer:    testkit.FreeAddress(t),
		Gossip:  testkit.FreeAddress(t),
		NoSync:  true,
		Log:     hclog.NewNullLogger(),
	}

	_, err := controlplane.Restore(controlplane.RestoreConfig{Config: cfg, Snapshot: snapshot, KeysFile: keys})
	if err != nil {
		t.Fatal(err)
	}

	s, err := controlplane.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}

	done := make(chan error, 1)
	go func() { done <- s.Run(t.Context()) }()

	t.Cleanup(func() {
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	testkit.Receive(t, "the restored server is ready", s.Ready())

	return map[string]string{
		"CLUSTERD_ADDR":  "https://" + cfg.Listen,
		"CLUSTERD_TOKEN": readFile(t, filepath.Join(cfg.DataDir, controlplane.AdminTokenFile)),
	}
}

// testReplacementThatForgets replaces resources with destroy = false, whose objects are never deleted.
func testReplacementThatForgets(t *testing.T, c *cluster) {
	if v := getProgramVersion(t); v.minor < 12 || (v.minor < 16 && !v.isOpenTofu()) {
		t.Skip("destroy = false in a resource needs Terraform 1.16 or OpenTofu 1.12")
	}

	ns := c.createNamespace(t)
	w := newWorkspace(t, c.provider(), c.Env())
	declare := func(adopts bool) {
		w.write("main.tf", c.buildConfig(ns, `resource "clusterd_volume" "data" {
  name                = "data"
  size                = "1Gi"
  deletion_protection = false
  adopt               = %t
  lifecycle { destroy = false }
}

resource "clusterd_app" "web" {
  name   = "web"
  image  = "nginx:1"
  update = { healthy_for = "0s" }
  mounts = { "/data" = { volume = clusterd_volume.data.name } }
  lifecycle { destroy = false }
}`, adopts))
	}

	declare(false)
	w.expect(0, "apply -auto-approve")
	uid := c.getApp(t, ns, "web").Meta.UID

	w.expect(0, "apply -auto-approve -replace=clusterd_app.web")

	if got := c.getApp(t, ns, "web").Meta.UID; got != uid {
		t.Errorf("got the app %s, want %s", got, uid)
	}

	w.expect(1, "apply -auto-approve -replace=clusterd_volume.data", "has data", "set adopt = true")

	declare(true)
	w.expect(0, "apply -auto-approve")
	w.expect(0, "plan -detailed-exitcode")
}
