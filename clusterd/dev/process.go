//go:build linux

package dev

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/detached"
)

// startProcess starts the server or the nodeagent of a member.
func (c *Cluster) startProcess(m Member, program string, args ...string) error {
	path := filepath.Join(c.cfg.Bin, program)
	if _, err := os.Stat(path); err != nil {
		return fmt.Errorf("%s is not in the directory of clusterd: run make build (%w)", program, err)
	}

	return c.startInNamespace(m, c.programOf(m), path, args)
}

// startInNamespace starts a program inside the member's network namespace and records its ID.
func (c *Cluster) startInNamespace(m Member, files processFiles, path string, args []string) error {
	program := filepath.Base(path)

	if err := os.MkdirAll(c.logDir(), 0o755); err != nil {
		return err
	}

	log, err := os.OpenFile(files.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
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

	err = process.WritePIDFile(files.pid)
	if errors.Is(err, detached.ErrExited) {
		return fmt.Errorf("%s of %s ended immediately; %s", program, m.Name, quoteLog(files.log))
	}

	return err
}

// newEnvironment returns the environment of this process without the settings for clusterd, sudo and Terraform. These
// are meant for the user's commands, and a daemon would take CLUSTERD_ variables for its own settings.
func newEnvironment() []string {
	omitted := []string{"CLUSTERD_", "SUDO_", "TF_", "PATH="}

	env := slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return slices.ContainsFunc(omitted, func(prefix string) bool { return strings.HasPrefix(variable, prefix) })
	})

	return append(env, "PATH="+getSearchPath())
}

// getSearchPath returns the PATH of members. It includes the directories of system programs such as mkfs.ext4,
// which some root shells leave out.
func getSearchPath() string { return os.Getenv("PATH") + ":/usr/local/sbin:/usr/sbin:/sbin" }

// findProcess returns the recorded process if it is still running.
func findProcess(files processFiles) (pid int, ok bool) {
	process, err := detached.FindByPIDFile(files.pid)
	if err != nil {
		return 0, false
	}
	defer process.Release()

	return process.PID, true
}

func (c *Cluster) isRunning(m Member) bool {
	_, ok := findProcess(c.programOf(m))
	return ok
}

// processScope selects processes by network namespace and cgroup.
type processScope struct {
	namespaces map[uint64]bool // inodes of network namespaces, never that of this process
	cgroup     string          // such as /clusterd/demo/w1, including its children
}

// listProcesses returns the processes in the scope, without zombies.
func (s processScope) listProcesses() (pids []int, err error) {
	processes, err := procfs.AllProcs()
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}

	for _, process := range processes {
		if process.PID != os.Getpid() && s.contains(process) {
			pids = append(pids, process.PID)
		}
	}

	return pids, nil
}

func (s processScope) contains(process procfs.Proc) bool {
	var namespace unix.Stat_t
	if unix.Stat(fmt.Sprintf("/proc/%d/ns/net", process.PID), &namespace) != nil {
		// The main thread has ended. Other threads may still change files.
		threads, _ := procfs.AllThreads(process.PID)
		return len(threads) > 1 && s.hasInCgroup(process)
	}

	return s.namespaces[namespace.Ino] || s.hasInCgroup(process)
}

func (s processScope) hasInCgroup(process procfs.Proc) bool {
	groups, err := process.Cgroups()
	return err == nil && s.cgroup != "" && isInCgroup(groups, s.cgroup)
}

// isInCgroup reports whether one of a process's cgroups is the given one, or below it.
func isInCgroup(groups []procfs.Cgroup, parent string) bool {
	return slices.ContainsFunc(groups, func(group procfs.Cgroup) bool {
		return group.Path == parent || strings.HasPrefix(group.Path, parent+"/")
	})
}
