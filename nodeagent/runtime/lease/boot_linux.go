package lease

import (
	"time"

	"golang.org/x/sys/unix"
)

// Boot returns the kernel's time since boot.
func Boot() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &t); err != nil {
		panic(err) // supported since Linux 2.6.39
	}

	return time.Duration(t.Nano())
}
