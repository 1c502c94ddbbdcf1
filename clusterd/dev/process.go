//go:build linux

package dev

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/detached"
)

// startProcess starts a program inside the member's network namespace and records its ID.
func (c *Cluster) startProcess(m Member, program string, args ...string) error {
	path := filepath.Join(c.cfg.Bin, program)
	if _, err := os.Stat(path); err != nil {
		return fmt.Errorf("%s is not in the directory of clusterd: run make build (%w)", program, err)
	}

	if err := os.MkdirAll(c.logDir(), 0o755); err != nil {
		return err
	}

	log, err := os.OpenFile(c.logFile(m), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()

	cmd := detached.Command{
		Path:  path,
		Args:  append([]string{path}, args...),
		Env:   newEnvironment(),
		Files: []uintptr{detached.Null, log.Fd(), log.Fd()},
	}

	var process *detached.Process

	err = c.namespaceOf(m.Name).run(func() (err error) {
		process, err = detached.Start(cmd)
		return err
	})
	if err != nil {
		return fmt.Errorf("start %s of %s: %w", program, m.Name, err)
	}
	defer process.Release()

	err = process.WritePIDFile(c.pidFile(m))
	if errors.Is(err, detached.ErrExited) {
		return fmt.Errorf("%s of %s ended immediately; see its log %s", program, m.Name, c.logFile(m))
	}

	return err
}

// newEnvironment returns the environment of this process without the settings for clusterd,
// sudo and Terraform. Its PATH includes the directories of system programs such as runc,
// which some root shells leave out.
func newEnvironment() (env []string) {
	for _, kv := range os.Environ() {
		if !strings.HasPrefix(kv, "CLUSTERD_") && !strings.HasPrefix(kv, "SUDO_") && !strings.HasPrefix(kv, "TF_") &&
			!strings.HasPrefix(kv, "PATH=") {
			env = append(env, kv)
		}
	}

	return append(env, "PATH="+os.Getenv("PATH")+":/usr/local/sbin:/usr/sbin:/sbin")
}

// findProcess returns the recorded process of the member if it is still running.
func (c *Cluster) findProcess(m Member) (pid int, ok bool) {
	process, err := detached.FindByPIDFile(c.pidFile(m))
	if err != nil {
		return 0, false
	}
	defer process.Release()

	return process.PID, true
}

// processScope selects processes by network namespace and cgroup.
type processScope struct {
	namespaces map[uint64]bool // inodes of network namespaces, never that of this process
	cgroup     string          // such as /clusterd/demo/w1, including its children
}

// listProcesses returns the processes in the scope, without zombies.
func (t processScope) listProcesses() (pids []int, err error) {
	dirs, err := os.ReadDir("/proc")
	if err != nil {
		return nil, err
	}

	for _, d := range dirs {
		pid, err := strconv.Atoi(d.Name())
		if err != nil || pid == os.Getpid() {
			continue
		}

		var st unix.Stat_t
		if unix.Stat(fmt.Sprintf("/proc/%d/ns/net", pid), &st) != nil {
			// The main thread has ended. Other threads may still change files.
			if threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid)); len(threads) > 1 && t.hasInCgroup(pid) {
				pids = append(pids, pid)
			}

			continue
		}

		if t.namespaces[st.Ino] || t.hasInCgroup(pid) {
			pids = append(pids, pid)
		}
	}

	return pids, nil
}

func (t processScope) hasInCgroup(pid int) bool {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	return err == nil && t.cgroup != "" && inCgroup(string(b), t.cgroup)
}

// inCgroup reports whether a /proc/PID/cgroup names the group or one below it.
func inCgroup(file, group string) bool {
	for line := range strings.Lines(file) {
		_, rest, _ := strings.Cut(line, ":")

		_, path, _ := strings.Cut(strings.TrimSpace(rest), ":")
		if path == group || strings.HasPrefix(path, group+"/") {
			return true
		}
	}

	return false
}
