//go:build linux && !short

package main

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/thread"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/launch"
)

func TestLauncherDropsAmbientCapabilitiesOfTheRuntime(t *testing.T) {
	testkit.Require(t, testkit.Root)

	const chown = 1 << unix.CAP_CHOWN

	var isAmbient int

	err := thread.Run(func() (err error) {
		sets := [2]unix.CapUserData{{Effective: chown, Permitted: chown, Inheritable: chown}}

		err = errors.Join(
			unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0]),
			unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_RAISE, unix.CAP_CHOWN, 0, 0),
			dropPrivileges(launch.Order{}),
		)
		if err != nil {
			return err
		}

		isAmbient, err = unix.PrctlRetInt(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_IS_SET, unix.CAP_CHOWN, 0, 0)

		return err
	})
	if err != nil || isAmbient != 0 {
		t.Errorf("CAP_CHOWN is ambient: got %d (%v), want 0", isAmbient, err)
	}
}
