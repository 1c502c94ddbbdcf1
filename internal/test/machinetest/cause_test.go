//go:build linux

package machinetest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// causeTimeout is how long after the start of the first pod the reason for a failure must be
// known. It takes seconds on an idle machine.
const causeTimeout = time.Minute

// neverHealthy is for apps that are meant to crash. On a busy machine that can take longer than the default of
// healthy_for, and their rollout would be complete.
const neverHealthy = `update = { healthy_for = "1h" }`

// brokenApp is an app that cannot run: the fault in HCL, and the expected cause. All commands
// must report the same cause.
type brokenApp struct {
	hcl    string
	reason api.Reason
	words  []string
	oom    bool
}

// testCauses applies all of these apps at once, and checks that every command reports the
// cause.
func testCauses(t *testing.T, c *cluster) {
	r := c.registry(t, "nginx-1.0")
	r.closed.Store(true)

	var disk unix.Statfs_t
	if err := unix.Statfs("/var/lib/clusterd", &disk); err != nil {
		t.Fatal(err)
	}

	tooMuch := int64(disk.Blocks)*disk.Bsize>>30 + 1

	apps := map[string]brokenApp{
		"oom": {
			hcl:    `sidecars = { eater = { image = "nginx:1.0", cpu = "10m", memory = "16Mi", health = { exec = ["false"] }, command = ["bash", "-c", "x=0123456789abcdef; while :; do x=$x$x; done"] } }`,
			oom:    true,
			reason: "out_of_memory",
			words:  []string{"eater was killed", "memory limit of 16Mi", "3 times in a row"},
		},
		"crash": {
			hcl:    `command = ["bash", "-c", "echo boom on purpose; exit 7"]`,
			reason: "crash_loop",
			words:  []string{"main exited with code 7", "3 times in a row"},
		},
		"probe": {
			hcl: `ports  = { http = 80 }
  health = { http = "/missing", interval = "300ms", timeout = "30s", threshold = 1, grace_period = "1s" }`,
			reason: "unhealthy",
			words:  []string{"main was restarted", "/missing", "404"},
		},
		"unplaced": {
			hcl:    `placement = { require = { colour = "octarine" } }`,
			reason: api.ReasonUnschedulable,
			words:  []string{"no node fits", "colour"},
		},
		"absent": {hcl: `image = "nginx:nope"`, reason: "image_unavailable", words: []string{"image nginx:nope"}},
		"private": {
			hcl:    fmt.Sprintf("image = %q", r.image),
			reason: "pull_refused",
			words:  []string{"the registry refuses image " + r.image, "pull_secret"},
		},
		"big": {
			hcl:    fmt.Sprintf(`mounts = { "/big" = { scratch = "%dGi" } }`, tooMuch),
			reason: "disk_full",
			words:  []string{"the disk of node", "is full"},
		},
		"overfull": {
			hcl: `mounts  = { "/full" = { scratch = "16Mi" } }
  command = ["bash", "-c", "dd if=/dev/zero of=/full/much bs=1M; exit 3"]`,
			reason: "crash_loop",
			words: []string{
				"main exited with code 3",
				"with its scratch space at /full (16Mi) full",
				"3 times in a row",
			},
		},
		"no-secret": {
			hcl:    `secrets = { URL = "nowhere/url" }`,
			reason: api.ReasonMissingSecret,
			words:  []string{"the secret in secrets.URL does not exist", "create it"},
		},
		"no-config": {
			hcl:    `files = { "/etc/site.conf" = { config = "nowhere/site.conf" } }`,
			reason: api.ReasonMissingConfig,
			words:  []string{"config nowhere does not exist", "create it, or correct files"},
		},
	}
	var hcl strings.Builder
	for name, a := range apps {
		if !strings.Contains(a.hcl, "image = \"") || strings.Contains(a.hcl, "sidecars") {
			a.hcl = "image = \"nginx:1.0\"\n  " + a.hcl
		}

		fmt.Fprintf(&hcl,
			"resource \"clusterd_app\" %[1]q {\n  name = %[1]q\n  cpu = \"10m\"\n  memory = \"32Mi\"\n  %s\n  %s\n}\n",
			name, neverHealthy, a.hcl)
	}

	m := c.terraform(t, hcl.String())
	out, code := m.run(t, "apply", "-auto-approve", "-input=false", "-no-color")
	if code == 0 {
		t.Errorf("apply succeeded:\n%s", out)
	}

	all := get(t, c, api.Apps)
	for name, want := range apps {
		i := slices.IndexFunc(all, func(a *api.App) bool { return a.Meta.Name == name })
		if i < 0 || all[i].Status.Rollout.Cause == nil {
			t.Errorf("no cause is reported for %s", name)
			continue
		}

		ro := all[i].Status.Rollout
		cause := *ro.Cause
		checkDuration(t, name+" had its cause", ro.EndedAt.Sub(ro.StartedAt), causeTimeout)

		if cause.Reason != want.reason || cause.OOM != want.oom {
			t.Errorf("%s has the cause %+v, want %s", name, cause, want.reason)
		}

		if want.oom && cause.Container != "eater" {
			t.Errorf("%s: the cause names container %s, want eater", name, cause.Container)
		}

		for _, w := range want.words {
			if !strings.Contains(cause.Message, w) {
				t.Errorf("%s: want %q in the cause, got %s", name, w, cause.Message)
			}
		}

		message := strings.TrimRight(cause.Message, ".")
		for where, output := range map[string]string{
			"apply":    joinLines(out),
			"describe": c.must(t, "describe", "app", name),
			"why":      c.must(t, "why", "app", name),
		} {
			if !strings.Contains(output, message) {
				t.Errorf("%s of %s does not contain %q:\n%s", where, name, message, output)
			}
		}

		c.waitForOutput(t, message, "events", "app/"+name) // events are written in the background

		if pod := cause.Pod; pod != "" && name != "unplaced" {
			output := c.try("why", "pod", pod)
			if !strings.Contains(output, string(want.reason)) && !strings.Contains(output, want.words[0]) {
				t.Errorf("why pod %s does not contain %q:\n%s", pod, want.words[0], output)
			}
		}
	}

	m.must(t, "destroy", "-auto-approve", "-no-color")
}
