//go:build linux

// Package signals parses the names of signals, as images and users write them.
package signals

import (
	"fmt"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// Parse parses names and numbers such as SIGTERM, TERM, 15 and SIGRTMIN+3.
func Parse(name string) (syscall.Signal, error) {
	// SIGRTMIN is that of glibc, which keeps the kernel's 32 and 33 for itself.
	const firstRealTime, last = 34, 64

	if n, err := strconv.Atoi(name); err == nil && n > 0 && n <= last {
		return syscall.Signal(n), nil
	}

	full := "SIG" + strings.TrimPrefix(strings.ToUpper(name), "SIG")
	if suffix, ok := strings.CutPrefix(full, "SIGRTMIN"); ok {
		if suffix == "" {
			return firstRealTime, nil
		}

		offset, err := strconv.Atoi(strings.TrimPrefix(suffix, "+"))
		if err == nil && offset >= 0 && offset <= last-firstRealTime {
			return syscall.Signal(firstRealTime + offset), nil
		}
	}

	if n := unix.SignalNum(full); n != 0 {
		return n, nil
	}

	return 0, fmt.Errorf("signal must be a name such as SIGTERM, got %q", name)
}
