//go:build linux

package machinetest

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestDamagedContainerd follows the runbook "A damaged store" for a node that has lost its power, and
// boots with damaged files.
func TestDamagedContainerd(t *testing.T) {
	c := startClusterWith(t, "damaged", 1, 1)
	dir := filepath.Join(c.disk("w1"), "containerd")

	c.must(t, "dev", "node", "stop", "1", "--name", c.name)

	for _, path := range []string{
		filepath.Join(dir, "root", "io.containerd.snapshotter.v1.overlayfs", "metadata.db"),
		filepath.Join(c.disk("w1"), "network", "addresses.json"),
	} {
		if err := os.WriteFile(path, []byte("garbage"), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	// The command fails or keeps waiting, because the node does not become ready.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	boot := c.command(ctx, "dev", "node", "start", "1", "--name", c.name)
	if err := boot.Start(); err != nil {
		t.Fatal(err)
	}

	testkit.Eventually(t, "the node reports the damage and the way out", func() bool {
		health := c.getHealth(t, "w1")

		return health.Reason == api.ReasonRuntimeUnavailable &&
			strings.Contains(health.Message, "containerd away, and reboot")
	})

	cancel()
	_ = boot.Wait() // see above

	c.must(t, "dev", "node", "stop", "1", "--name", c.name)

	if err := os.Rename(dir, dir+".damaged"); err != nil {
		t.Fatal(err)
	}

	c.must(t, "dev", "node", "start", "1", "--name", c.name)
	c.waitForReadyNodes(t)
}
