// Package lease stores the run lease of a node in a file. While the lease is valid, the
// node may run pods that the control plane replaces on other nodes afterwards. The agent
// writes the file. The shims of these pods read it and kill the pods when the lease
// expires, even if the agent is down.
//
// Invariants:
//   - Times count from boot, by a clock that nobody can set and that continues while
//     the machine is suspended.
//   - A missing file, or one of an earlier boot, means that there is no lease.
//   - An expired lease never becomes valid again. The next one has another term.
package lease

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

// Lease is the content of the file.
type Lease struct {
	Boot  string        `json:"boot"`
	Term  int64         `json:"term"`  // start of the uninterrupted lease, in nanoseconds of the clock
	Until time.Duration `json:"until"` // expiry, since boot
}

// Clock returns the time since boot.
type Clock func() time.Duration

// BootID returns an ID of the current boot.
func BootID() string {
	data, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // empty on other systems than Linux
	return strings.TrimSpace(string(data))
}

// Read returns the lease of the current boot.
func Read(path string) (Lease, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return Lease{}, fmt.Errorf("read the run lease: %w", err)
	}

	var l Lease
	if err := json.Unmarshal(data, &l); err != nil {
		return Lease{}, fmt.Errorf("%s: %w", path, err)
	}

	if l.Boot != BootID() {
		return Lease{}, fmt.Errorf("%s was written before the last reboot", path)
	}

	return l, nil
}

// Write replaces the file atomically. It does not wait for the disk, because a reboot ends the lease.
func Write(path string, l Lease) error {
	l.Boot = BootID()

	data, err := json.Marshal(l)
	if err != nil {
		return err
	}

	return atomicfile.WriteVolatile(path, data)
}

// Remaining returns how long the lease in the file remains valid. It is 0 if the file
// cannot be read.
func Remaining(path string, clock Clock) time.Duration {
	l, err := Read(path)
	if err != nil {
		return 0
	}

	return max(0, l.Until-clock())
}

// CheckInterval is how often the holder of a container compares the lease with the clock.
// A single timer would not advance while the machine is suspended.
const CheckInterval = 500 * time.Millisecond

// Check returns an error if the lease in the file is not valid. An empty path stands for a container that needs none.
func Check(path string) error {
	if path != "" && Remaining(path, Boot) == 0 {
		return errors.New("the node has no valid run lease")
	}

	return nil
}

// Enforce calls kill when the lease in the file has expired. It repeats that until ended is closed.
func Enforce(path string, ended <-chan struct{}, kill func()) {
	tick := time.NewTicker(CheckInterval)
	defer tick.Stop()

	var until time.Duration // the file is read again only after this time
	for {
		select {
		case <-ended:
			return
		case <-tick.C:
		}

		if Boot() < until {
			continue
		}

		// A file that cannot be read extends nothing: the pod may be replaced on another node by now (decision 37).
		if current, err := Read(path); err == nil {
			until = current.Until
		}

		if Boot() < until {
			continue
		}

		kill()
	}
}
