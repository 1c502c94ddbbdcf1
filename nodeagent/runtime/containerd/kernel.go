//go:build linux

package containerd

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// sharedLimits are kernel limits per user, which all containers of a user share. Most
// containers run as root. One of them could exhaust what others and the node need.
// Debian's default is 128 inotify instances, which is less than one per pod.
var sharedLimits = map[string]int{
	"fs/inotify/max_user_instances": 65_536,
	"fs/inotify/max_user_watches":   1_048_576,
}

// raiseSharedLimits raises the limits that are lower. dir is /proc/sys.
func raiseSharedLimits(dir string) error {
	for name, least := range sharedLimits {
		path := filepath.Join(dir, name)

		b, err := os.ReadFile(path)
		if err != nil {
			return err
		}

		n, err := strconv.Atoi(strings.TrimSpace(string(b)))
		if err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}

		if n >= least {
			continue
		}

		if err := os.WriteFile(path, []byte(strconv.Itoa(least)), 0o644); err != nil {
			return err
		}
	}

	return nil
}
