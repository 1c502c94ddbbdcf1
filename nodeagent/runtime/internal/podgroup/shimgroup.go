//go:build linux

package podgroup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
)

// MakeShimGroup creates the cgroup of a node's shims and keepers, and returns its directory. In the cgroup of
// nodeagent's unit, systemd would warn about them at every restart. The cgroup is in the hierarchy that systemd uses
// for units. With cgroup version 1 and without systemd, the result is "", and they stay in the agent's cgroup.
func MakeShimGroup(node string) (string, error) {
	root := cgroup.Root
	if !cgroup.IsUnified(root) {
		root = filepath.Join(root, "systemd")
		if _, err := os.Stat(root); errors.Is(err, fs.ErrNotExist) {
			return "", nil
		}
	}

	dir := filepath.Join(root, node, "shims")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", fmt.Errorf("create cgroup of shims: %w", err)
	}

	return dir, nil
}
