package restic

import (
	"context"
	"fmt"
	"os/exec"
	"sync"
)

// minMinorVersion is that of restic 0.14, the first with compressed repositories.
const minMinorVersion = 14

// accepted has the paths of programs that are new enough. Others are asked again, because they may get an upgrade.
var accepted sync.Map

// checkVersion returns ErrTooOld if restic reports such a version. The command that follows reports other failures.
func checkVersion(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, defaultPatience)
	defer cancel()

	cmd := exec.CommandContext(ctx, "restic", "version")
	cmd.Env = []string{}

	if _, ok := accepted.Load(cmd.Path); ok {
		return nil
	}

	out, _ := cmd.Output()

	var major, minor int
	if n, _ := fmt.Sscanf(string(out), "restic %d.%d", &major, &minor); n < 2 {
		return nil
	}

	if major == 0 && minor < minMinorVersion {
		return fmt.Errorf("%w: %s has version 0.%d: install version 0.%d or later",
			ErrTooOld, cmd.Path, minor, minMinorVersion)
	}

	accepted.Store(cmd.Path, true)

	return nil
}
