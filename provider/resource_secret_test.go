//go:build !race

package provider_test

import (
	"archive/zip"
	"bytes"
	"encoding/base64"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

// TestSecretValuesDoNotLeak applies a secret, changes it, and fails a rollout because of its value, with
// all logs at the trace level. No value may appear in Terraform's state, plans, output and logs, in
// API responses, in the logs of servers and agents, in the store, or on the disk of a node.
func TestSecretValuesDoNotLeak(t *testing.T) {
	requireTerraform(t)

	logs, err := os.Create(filepath.Join(t.TempDir(), "cluster.log"))
	if err != nil {
		t.Fatal(err)
	}
	defer logs.Close()

	c := testcluster.Start(t, testcluster.Config{
		Nodes: 2,
		Etcd:  true,
		Log:   hclog.New(&hclog.LoggerOptions{Level: hclog.Trace, Output: logs}),
	})
	w := newWorkspace(t, buildProvider(t), c.Env())
	w.env["TF_LOG"] = "TRACE"
	w.env["TF_LOG_PATH"] = filepath.Join(w.dir, "trace.log")
	w.write("main.tf", `
variable "url" {
  type      = string
  ephemeral = true
}
resource "clusterd_secret" "db" {
  name    = "db"
  data_wo = { url = var.url }
  binary_data_wo = { key = base64encode(var.url) }
}
resource "clusterd_app" "api" {
  name    = "api"
  image   = "toolbox"
  args    = ["env=URL", "exit-if=URL=hunter2-broken-swordfish", "listen", "on-term=0", "forever"]
  secrets = { URL = "${clusterd_secret.db.name}/url" }
  files   = { "/run/url" = { secret = "${clusterd_secret.db.name}/url" } }
  update  = { healthy_for = "0s" }
}`)

	var output strings.Builder
	values := []string{"hunter2-first-swordfish", "hunter2-second-swordfish", "hunter2-broken-swordfish"}
	for i, v := range values {
		w.env["TF_VAR_url"] = v
		out, _ := w.terraform("plan", "-out=plan"+string(rune('0'+i)))
		output.WriteString(out)
		out, code := w.terraform("apply", "-auto-approve")
		output.WriteString(out)

		if (code == 0) != (i < 2) {
			t.Fatalf("apply %d exits with %d, want success: %v\n%s", i, code, i < 2, out)
		}
	}

	for _, k := range api.Kinds {
		path := "/v1/" + k.Info().Plural

		resp, err := c.Client().Do(t.Context(), client.Request{Method: http.MethodGet, Path: path})
		if err != nil {
			t.Fatal(err)
		}

		b, err := io.ReadAll(resp.Body)
		resp.Body.Close()

		if err != nil {
			t.Fatal(err)
		}

		output.Write(b)
	}

	checkNoSecret := func(where string, b []byte) {
		for _, v := range values {
			for _, form := range []string{v, base64.StdEncoding.EncodeToString([]byte(v))} {
				if i := bytes.Index(b, []byte(form)); i >= 0 {
					t.Errorf("%s contains a secret value: …%s…", where, b[max(0, i-100):min(len(b), i+60)])
				}
			}
		}
	}

	// The arguments of the app contain the value that makes it fail.
	withoutArguments := func(b []byte) []byte {
		return bytes.ReplaceAll(b, []byte("URL=hunter2-broken-swordfish"), nil)
	}

	checkNoSecret("the output or the API", withoutArguments([]byte(output.String())))
	files := 0
	scan := func(root string, skip func(path string) bool) {
		err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
			if errors.Is(err, fs.ErrNotExist) {
				return nil // the cluster is running, and has removed it
			}

			if err != nil || !d.Type().IsRegular() || skip(path) {
				return err
			}

			b, err := os.ReadFile(path)
			if errors.Is(err, fs.ErrNotExist) {
				return nil
			}

			if err != nil {
				return err
			}

			files++
			checkNoSecret(path, withoutArguments(b))

			if z, err := zip.NewReader(bytes.NewReader(b), int64(len(b))); err == nil { // a plan
				for _, f := range z.File {
					r, err := f.Open()
					if err != nil {
						return err
					}

					b, err := io.ReadAll(r)
					r.Close()

					if err != nil {
						return err
					}

					checkNoSecret(path+" "+f.Name, withoutArguments(b))
				}
			}

			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	scan(w.dir, func(string) bool { return false })
	scan(filepath.Dir(logs.Name()), func(string) bool { return false })

	// The app may write the value to its own log.
	delivered := false
	scan(filepath.Dir(c.CAFile()), func(path string) bool {
		if !strings.Contains(path, "/logs/") {
			return false
		}

		b, err := os.ReadFile(path)
		delivered = delivered || (err == nil && bytes.Contains(b, []byte(values[1])))

		return true
	})

	if !delivered {
		t.Error("the app did not receive the value")
	}

	if files < 20 {
		t.Errorf("only %d files were searched, want at least 20", files)
	}
}

// testValueForReference puts a sensitive value where a reference belongs. The second one is a valid reference, so only
// the rollout fails. TestNoErrorQuotesASecret in internal/api has all such attributes.
func testValueForReference(t *testing.T, c *cluster) {
	w := newWorkspace(t, c.provider(), c.Env())
	w.write("main.tf", `
variable "password" { sensitive = true }
resource "clusterd_app" "web" {
  name      = "web"
  namespace = "`+c.createNamespace(t)+`"
  image     = "nginx:1"
  secrets   = { PASSWORD = var.password }
}`)

	for value, want := range map[string]string{
		"postgres://shop:Zt7PLm2vB8@k3x9q/shop": "clusterd_secret",
		"purple-giraffe/url":                    "secrets.PASSWORD",
		"k3x9q/Zt7PLm2vB8":                      "secrets.PASSWORD",
	} {
		w.env["TF_VAR_password"] = value

		out, code := w.terraform("apply", "-auto-approve")
		if code == 0 || !strings.Contains(out, want) {
			t.Errorf("got the exit code %d, want an error with %s:\n%s", code, want, out)
		}

		if strings.Contains(out, "k3x9q") || strings.Contains(out, "Zt7PLm2vB8") || strings.Contains(out, "giraffe") {
			t.Errorf("got a part of %s in the output:\n%s", value, out)
		}
	}
}

// testSecretRename renames secrets whose generated passwords an app uses beside its data, in each possible way.
func testSecretRename(t *testing.T, c *cluster) {
	namespace := c.createNamespace(t)

	w := newWorkspace(t, c.provider(), c.Env())
	w.write("main.tf", `
variable "suffix" { default = "" }
variable "rotation" { default = null }
variable "replicas" { default = 1 }
resource "clusterd_secret" "db" {
  for_each  = toset(["env", "file", "mount", "sidecar", "init"])
  name      = "${each.key}${var.suffix}"
  namespace = "`+namespace+`"
  generate  = { password = { version = var.rotation } }
}
resource "clusterd_app" "db" {
  name      = "db"
  namespace = "`+namespace+`"
  image     = "nginx:1"
  replicas  = var.replicas
  stateful  = {}
  secrets   = { PASSWORD = clusterd_secret.db["env"].refs["password"] }
  files     = { "/password" = { secret = "${clusterd_secret.db["file"].name}/password" } }
  mounts = {
    "/data"    = { volume = "data", size = "16Mi" }
    "/secrets" = { secret = clusterd_secret.db["mount"].ref }
  }
  sidecars = { s = { image = "nginx:1", secrets = { PASSWORD = clusterd_secret.db["sidecar"].refs["password"] } } }
  init = [{
    name    = "prepare"
    image   = "exit-0:1"
    secrets = { PASSWORD = clusterd_secret.db["init"].refs["password"] }
  }]
  update = { healthy_for = "0s" }
}`)
	w.run(0, "apply", "-auto-approve")

	// A restore needs this command, and a stopped app still has its data, so neither allows the rename.
	c.runCommand(t, "unprotect volume/data-0 -n "+namespace)
	w.run(0, "apply", "-auto-approve", "-var=replicas=0")

	out := w.run(1, "plan", "-var=suffix=-2")
	for _, name := range []string{"env", "file", "mount", "sidecar", "init"} {
		if !strings.Contains(out, `name = "`+name+`"`) {
			t.Errorf("got no advice to keep the name %s:\n%s", name, out)
		}
	}

	w.run(0, "plan", "-var=suffix=-2", "-var=rotation=1")
}
