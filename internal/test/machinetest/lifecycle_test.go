//go:build linux

package machinetest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// testLifecycle checks the order in which the containers of a pod start and stop, with a log
// that each of them writes to. It also checks all kinds of health checks, and an app with
// one pod per node.
func testLifecycle(t *testing.T, c *cluster) {
	m := c.terraform(t, `
locals {
  shared = { "/shared" = { scratch = "16Mi" } }
}

resource "clusterd_app" "life" {
  name   = "life"
  image  = "nginx:1.0"
  cpu    = "10m"
  memory = "32Mi"
  ports  = { http = 80 }
  health = { tcp = true, interval = "300ms", timeout = "10s", live = { http = "/" }, start = { exec = ["test", "-s", "/shared/log"] } }
  mounts = local.shared
  update = { healthy_for = "0s" }
  stop   = { signal = "SIGTERM", pre_stop = ["bash", "-c", "echo pre_stop >> /shared/log; sleep 1"], grace_period = "40s" }
  command = ["bash", "-c", <<-EOT
    trap 'echo term >> /shared/log; cat /shared/log; exit 0' TERM
    echo main >> /shared/log
    echo started
    nginx -g 'daemon off;' &
    while :; do wait; done
  EOT
  ]
  init = [
    { name = "a-first", cpu = "10m", memory = "32Mi", mounts = local.shared, command = ["bash", "-c", "sleep 1; echo a-first >> /shared/log"] },
    { name = "b-second", cpu = "10m", memory = "32Mi", mounts = local.shared, command = ["bash", "-c", "echo b-second >> /shared/log"] },
  ]
  sidecars = {
    beside = {
      image   = "nginx:1.0"
      cpu     = "10m"
      memory  = "32Mi"
      mounts  = local.shared
      health  = { start = { exec = ["test", "-f", "/shared/ready"], interval = "1s", timeout = "10s" } }
      command = ["bash", "-c", "echo beside >> /shared/log; sleep 1; echo ready >> /shared/log; touch /shared/ready; trap 'exit 0' TERM QUIT; while :; do sleep 1 & wait; done"]
    }
  }
}

resource "clusterd_app" "every" {
  name     = "every"
  image    = "nginx:1.0"
  cpu      = "10m"
  memory   = "32Mi"
  per_node = true
  ports    = { http = 80 }
  health   = { http = "/", interval = "300ms", timeout = "10s" }
  update   = { healthy_for = "0s" }
}
`)
	m.apply(t)
	m.mustBeEmpty(t)

	on := map[string]bool{}
	for _, p := range c.pods(t, "every") {
		on[p.Spec.Node] = p.Status.Ready
	}

	if fmt.Sprint(on) != "map[w1:true w2:true w3:true]" {
		t.Errorf("pods of a per_node app are ready on %v, want all three nodes", on)
	}

	p := c.pods(t, "life")[0]
	st := p.Status.Containers
	beside := st["beside"]
	main := st[api.MainContainer]

	isInitialized := st["a-first"].State == api.ContainerExited && st["b-second"].State == api.ContainerExited
	isReady := p.Status.Ready && beside.Ready && main.Ready
	if !isInitialized || !isReady || p.Status.Restarts() > 0 {
		t.Errorf("got status %+v, want a ready pod without restarts", p.Status)
	}

	if !main.StartedAt.After(beside.StartedAt) {
		t.Errorf("main started at %s, want after its sidecar, which started at %s", main.StartedAt, beside.StartedAt)
	}

	out, err := os.Create(filepath.Join(t.TempDir(), "logs"))
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()

	readOutput := func() string {
		b, err := os.ReadFile(out.Name())
		if err != nil {
			t.Fatal(err)
		}

		return string(b)
	}

	logs := c.command(t.Context(), "logs", "-f", "pod/"+p.Meta.Name)
	logs.Stdout = out
	logs.Stderr = out
	if err := logs.Start(); err != nil {
		t.Fatal(err)
	}

	testkit.Eventually(t, "logs -f has connected", func() bool { return strings.Contains(readOutput(), "started") })

	described := c.must(t, "describe", "pod", p.Meta.Name)
	m.must(t, "destroy", "-auto-approve", "-no-color")
	_ = logs.Wait() // the exit code does not matter here

	var lines []string
	for line := range strings.Lines(readOutput()) {
		if !strings.Contains(line, "clusterd-health") {
			lines = append(lines, line)
		}
	}

	order := strings.Join(lines, "")
	if want := "a-first b-second beside ready main pre_stop term"; !strings.HasSuffix(joinLines(order), want) {
		t.Errorf("got the order\n%s\nwant %s; the pod before its end:\n%s", order, want, described)
	}
}
