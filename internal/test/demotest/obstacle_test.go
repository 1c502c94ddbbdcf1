//go:build linux

package demotest

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestObstacles checks that the demo's probe and `clusterd dev up` name the same missing privilege.
func TestObstacles(t *testing.T) {
	testkit.Require(t, testkit.Root, testkit.Program("setpriv", "unshare"))

	c := newCheckout(t)

	for want, restricted := range map[string]string{
		"CAP_SYS_ADMIN": "setpriv --bounding-set -sys_admin --inh-caps -all",
		"CAP_NET_ADMIN": "setpriv --bounding-set -net_admin --inh-caps -all",
		"not writable":  `unshare -m sh -ec 'mount -r -t tmpfs none /sys/fs/cgroup; "$@"' -`,
		"loop devices":  `unshare -m sh -ec 'mount --bind -o nodev /dev/null /dev/loop-control; "$@"' -`,
	} {
		t.Run(want, func(t *testing.T) {
			obstacle := c.must(t, restricted+" sh -c 'cd ../..; . .ci/local.sh; find_obstacle sudo'")
			wantText(t, obstacle, want, "--privileged")

			out, _ := c.run(t.Context(), restricted+" clusterd dev up")
			wantText(t, out, want, "--privileged", "--simulated")
			c.checkNoTrace(t)
		})
	}
}

// TestFailedStart has a nodeagent that ends, when the server already runs.
func TestFailedStart(t *testing.T) {
	testkit.Require(t, testkit.Root)

	c := newCheckout(t, "nodeagent", "nodeagent/clusterd-shim")
	c.must(t, `cp ../../bin/clusterd ../../bin/terraform-provider-clusterd .
		printf '#!/bin/sh\necho broken on purpose' >nodeagent
		chmod +x nodeagent`)

	t.Run("removes a new cluster", func(t *testing.T) {
		out, _ := c.run(t.Context(), "./clusterd dev up --nodes 1")
		wantText(t, out, "server s1: ready", "broken on purpose")
		c.checkNoTrace(t)
	})

	t.Run("keeps an existing cluster", func(t *testing.T) {
		c.must(t, "clusterd dev up --nodes 1")

		out, _ := c.run(t.Context(), "./clusterd dev up --nodes 2")
		wantText(t, out, "broken on purpose")
		c.must(t, `eval "$(clusterd dev env)"; clusterd get node w1`)
	})
}

func (c checkout) checkNoTrace(t *testing.T) {
	t.Helper()

	for _, dir := range []string{"/var/lib/clusterd/dev", "/var/lib/clusterd/dev/terraform", "/run/clusterd/dev"} {
		if _, err := os.Stat(filepath.Join(dir, c.name)); err == nil {
			t.Errorf("%s/%s is left", dir, c.name)
		}
	}
}
