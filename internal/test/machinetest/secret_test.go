//go:build linux

package machinetest

import (
	"archive/zip"
	"bytes"
	"encoding/base64"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// keeper is an app that gets a secret as variable, as file and as binary file, and a config as
// file. Its health check compares them.
const keeper = `
variable "url" {
  type      = string
  ephemeral = true
}

resource "clusterd_secret" "db" {
  name    = "db"
  data_wo = { url = var.url }
  binary_data_wo = { keystore = "${base64encode(var.url)}AP/+" }
}

resource "clusterd_config" "greeting" {
  name = "greeting"
  data = { text = "hello, keeper" }
}

resource "clusterd_app" "keeper" {
  name     = "keeper"
  image    = "nginx:1.0"
  cpu      = "10m"
  memory   = "32Mi"
  security = { user = "1234:4321" }
  secrets  = { URL = "${clusterd_secret.db.name}/url" }
  files = {
    "/run/url"      = { secret = "${clusterd_secret.db.name}/url" }
    "/run/keystore" = { secret = "${clusterd_secret.db.name}/keystore" }
    "/etc/greeting" = { config = "${clusterd_config.greeting.name}/text", mode = "0640" }
  }
  update  = { healthy_for = "0s" }
  stop    = { grace_period = "1s" }
  health  = { exec = ["bash", "-c", "test \"$(cat /run/url)\" = \"$URL\" -a \"$(cat /etc/greeting)\" = 'hello, keeper'"], interval = "1s", timeout = "10s" }
  command = ["bash", "-c", "trap 'exit 0' TERM; while :; do sleep 1 & wait; done"]
}
`

// canaries are the values of the secret before and after the rotation. They must not appear
// anywhere else. Their lengths are multiples of 3, so that more bytes can follow their base64 text.
var canaries = []string{"canary-first-swordfish-93b1", "canary-second-swordfish-7c4"}

// testSecret checks that a secret reaches only the containers that use it, as files in
// memory, and that a new value starts a rollout. No value may appear in any output, log or
// file.
func testSecret(t *testing.T, c *cluster) {
	m := c.terraform(t, keeper)
	env := c.env
	defer func() { c.env = env }()

	shown := map[string]string{}
	consumers := map[string]bool{}
	was := ""
	for i, value := range canaries {
		c.env = append(slices.Clip(env), "TF_VAR_url="+value, "TF_LOG=TRACE",
			"TF_LOG_PATH="+filepath.Join(m.dir, "trace.log"))
		plan := fmt.Sprintf("plan%d", i)
		shown[plan] = m.must(t, "plan", "-out="+plan, "-input=false", "-no-color")
		shown["apply "+plan] = m.must(t, "apply", "-input=false", "-no-color", plan)
		shown["show "+plan] = m.must(t, "show", "-no-color")
		m.mustBeEmpty(t)

		pods := slices.DeleteFunc(c.pods(t, "keeper"), func(p *api.Pod) bool { return p.Meta.IsDeleting() })
		if len(pods) != 1 || pods[0].Meta.UID == was {
			t.Fatalf("after apply %d there are %d pods, the previous one was %s:\n%s",
				i, len(pods), was, c.try("get", "pods"))
		}

		was = pods[0].Meta.UID
		consumers[pods[0].Spec.Node] = true

		in := func(command ...string) string {
			return strings.TrimSpace(c.must(t, append([]string{"exec", "app/keeper", "--"}, command...)...))
		}
		if got := in("cat", "/run/url"); got != value {
			t.Errorf("the file contains %q, want %q", got, value)
		}

		if got := c.must(t, "exec", "app/keeper", "--", "cat", "/run/keystore"); got != value+"\x00\xff\xfe" {
			t.Errorf("the binary file contains %q, want %q", got, value+"\x00\xff\xfe")
		}

		for path, want := range map[string]string{
			"/run/keystore": "400 1234 4321",
			"/run/url":      "400 1234 4321",
			"/etc/greeting": "640 1234 4321",
		} {
			if got := in("stat", "-c", "%a %u %g", path); got != want {
				t.Errorf("%s has mode, user and group %s, want %s", path, got, want)
			}
		}

		if got := in("stat", "-f", "-c", "%T", "/run/url"); got != "tmpfs" {
			t.Errorf("the file system of the secret is %s, want tmpfs", got)
		}
	}

	c.env = env

	testkit.Eventually(t, "only the new pod is left", func() bool { return len(c.pods(t, "keeper")) == 1 })

	pod := c.pods(t, "keeper")[0].Meta.Name
	for _, k := range api.Kinds {
		shown["get "+k.Info().Plural] = c.must(t, "get", k.Info().Plural, "-o", "json")
	}

	for _, line := range []string{
		"get secrets", "get secret db -o json", "describe secret db", "describe app keeper", "describe pod " + pod,
		"why app keeper", "why pod " + pod,
		"events", "events secret/db", "events app/keeper", "logs app/keeper", "rollout history app/keeper",
	} {
		shown[line] = c.must(t, strings.Fields(line)...)
	}

	for where, output := range shown {
		mustNotContainSecret(t, where, []byte(output))
	}

	files := searchFiles(t, m.dir)
	if files < 5 {
		t.Errorf("searched only %d files of Terraform", files)
	}

	trace, err := os.ReadFile(filepath.Join(m.dir, "trace.log"))
	if err != nil || !bytes.Contains(trace, []byte("clusterd_secret")) {
		t.Errorf("the trace log of Terraform does not mention the secret (%v)", err)
	}

	// Search the disks of the server, with its store and all logs, and of all nodes that
	// never ran the app.
	disks := c.listDisks(t)
	looked := 0
	for _, disk := range disks {
		if consumers[filepath.Base(disk)] {
			continue
		}

		looked++
		// Use grep first, because images are large.
		for _, form := range encodeCanaries() {
			if out, err := exec.Command("grep", "-rlaF", "-D", "skip", "-e", form, disk).Output(); err == nil {
				t.Errorf("found a value of the secret in\n%s", out)
			}
		}
	}

	if looked < 3 {
		t.Errorf("searched only %d of %q", looked, disks)
	}

	m.must(t, "destroy", "-auto-approve", "-input=false", "-no-color", "-var=url=")

	for node := range consumers {
		left, err := filepath.Glob(filepath.Join("/run/clusterd/dev", c.name, node, "secrets/*"))
		if err != nil || len(left) > 0 {
			t.Errorf("after the pods are deleted, %q remains (%v)", left, err)
		}
	}
}

// listDisks returns the data directories of the cluster's members, and of their logs.
func (c *cluster) listDisks(t *testing.T) (dirs []string) {
	t.Helper()

	for _, root := range []string{"/var/lib/clusterd/dev", "/run/clusterd/dev"} {
		all, err := filepath.Glob(filepath.Join(root, c.name, "*"))
		if err != nil {
			t.Fatal(err)
		}

		for _, dir := range all {
			if info, err := os.Lstat(dir); err == nil && info.IsDir() { // no links to other directories
				dirs = append(dirs, dir)
			}
		}
	}

	return dirs
}

// encodeCanaries returns the secret's values in all relevant encodings.
func encodeCanaries() (out []string) {
	for _, v := range canaries {
		out = append(out, v, base64.StdEncoding.EncodeToString([]byte(v)))
	}

	return out
}

func mustNotContainSecret(t *testing.T, where string, b []byte) {
	t.Helper()

	for _, form := range encodeCanaries() {
		if i := bytes.Index(b, []byte(form)); i >= 0 {
			t.Errorf("%s contains a value of the secret: …%s…", where, b[max(0, i-100):min(len(b), i+60)])
		}
	}
}

// searchFiles searches all files below a directory, including saved plans.
func searchFiles(t *testing.T, dir string) (files int) {
	t.Helper()

	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() || strings.Contains(path, "terraform-provider-") {
			return err
		}

		b, err := os.ReadFile(path)
		if err != nil {
			return err
		}

		files++
		mustNotContainSecret(t, path, b)

		z, err := zip.NewReader(bytes.NewReader(b), int64(len(b)))
		if err != nil {
			return nil // not a plan
		}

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

			mustNotContainSecret(t, path+" "+f.Name, b)
		}

		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	return files
}
