//go:build linux

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// memoryCgroup returns the directory of a process's memory controller, in cgroup version
// 2 or 1.
func memoryCgroup(pid int) string {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	if err != nil {
		return ""
	}

	unified := ""
	for line := range strings.Lines(string(b)) {
		f := strings.SplitN(strings.TrimSpace(line), ":", 3)
		switch {
		case len(f) < 3:
		case f[1] == "memory":
			return filepath.Join("/sys/fs/cgroup/memory", f[2])
		case f[0] == "0":
			unified = filepath.Join("/sys/fs/cgroup", f[2])
		}
	}

	return unified
}

// waitForOOMKill returns the number of killed processes once it exceeds the known number,
// or after 200 ms. Cgroup version 1 sends the notification shortly before it updates the
// counter, and sometimes without a kill.
func waitForOOMKill(dir string, known int) int {
	for end := time.Now().Add(200 * time.Millisecond); ; time.Sleep(5 * time.Millisecond) {
		if n := readOOMKills(dir); n > known || time.Now().After(end) {
			return n
		}
	}
}

// readOOMKills returns how many processes of a cgroup were killed because memory ran out.
func readOOMKills(dir string) (n int) {
	if dir == "" {
		return 0
	}

	for _, name := range []string{"memory.oom_control", "memory.events"} {
		b, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			continue
		}

		for line := range strings.Lines(string(b)) {
			if k, v, ok := strings.Cut(strings.TrimSpace(line), " "); ok && k == "oom_kill" {
				fmt.Sscan(v, &n)
				return n
			}
		}
	}

	return 0
}
