//go:build linux

package machinetest

import (
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"testing"
	"unsafe"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestPowerLoss cuts the power of the only server repeatedly while clients write: its file
// system is shut down, so data that was not synced is lost. All acknowledged writes must
// exist after each start, and pods must not be affected.
func TestPowerLoss(t *testing.T) {
	t.Parallel()

	times, err := strconv.Atoi(os.Getenv("CLUSTERD_CUTS"))
	if err != nil {
		times = chooseRounds(3, 10)
	}

	c := startClusterWith(t, "power", 1, 1)
	image := c.ownDisk(t, "s1", 2000)
	c.startFleet(t, 30093)

	before := c.pids(t, "steady")
	w := c.write(t)
	for n := range times {
		w.waitForWrites(t, 100+37*n) // at a different time in each round
		w.SetPower(false)
		cutPower(t, c.disk("s1"))
		c.must(t, "dev", "server", "stop", "1", "--name", c.name)

		for _, args := range [][]string{{"umount", c.disk("s1")}, {"mount", "-o", "loop", image, c.disk("s1")}} {
			if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
				t.Fatalf("%s: %v: %s", args, err, out)
			}
		}

		w.SetPower(true)
		c.must(t, "dev", "server", "start", "1", "--name", c.name)
		w.NextRound()
	}

	w.waitForWrites(t, 100)
	w.end(t)
	c.mustBeUnaffected(t, before)
	t.Logf("the power was cut %d times", times)
}

// cutPower shuts a file system down without writing anything, not even its journal. Data
// that was not synced is lost, as in a power failure.
func cutPower(t testing.TB, at string) {
	t.Helper()

	d, err := os.Open(at)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()

	const shutdown, withoutLog = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH
	how := uint32(withoutLog)
	if _, _, errno := syscall.Syscall(syscall.SYS_IOCTL, d.Fd(), shutdown, uintptr(unsafe.Pointer(&how))); errno != 0 {
		t.Fatalf("shut down %s: %v", at, errno)
	}
}

// mustBeUnaffected fails the test if a pod was replaced or restarted.
func (c *cluster) mustBeUnaffected(t testing.TB, before map[string][2]int) {
	t.Helper()

	testkit.Eventually(t, "all previous pods are reported", func() bool {
		return len(c.pids(t, "steady")) == len(before)
	})

	for name, now := range c.pids(t, "steady") {
		if now != before[name] {
			t.Errorf("%s has process and restarts %v, had %v", name, now, before[name])
		}
	}
}
