//go:build linux

package dev

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// processRecord identifies a process. The start time is necessary because the kernel reuses
// process IDs.
type processRecord struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // in clock ticks since the machine's boot
}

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
	// The member must not inherit open files of this process, such as a lock.
	if err := unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		return fmt.Errorf("start %s of %s: %w", program, m.Name, err)
	}

	cmd := exec.Command(path, args...)
	cmd.Dir = "/"
	cmd.Stdout = log

	cmd.Stderr = log
	cmd.Env = newEnvironment()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // keeps running after the terminal is closed
	if err := c.namespaceOf(m.Name).run(cmd.Start); err != nil {
		return fmt.Errorf("start %s of %s: %w", program, m.Name, err)
	}

	go cmd.Wait() // avoids a zombie while this process runs

	stat, err := readStat(cmd.Process.Pid)
	if err != nil {
		return fmt.Errorf("%s of %s ended immediately; see its log %s", program, m.Name, c.logFile(m))
	}

	b, err := json.Marshal(processRecord{cmd.Process.Pid, stat.start})
	if err != nil {
		return err
	}

	return os.WriteFile(c.pidFile(m), b, 0o644)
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
	b, err := os.ReadFile(c.pidFile(m))
	if err != nil {
		return 0, false
	}

	var r processRecord
	if json.Unmarshal(b, &r) != nil {
		return 0, false
	}

	s, err := readStat(r.PID)

	return r.PID, err == nil && s.start == r.Start && s.state != 'Z' && s.state != 'X'
}

type stat struct {
	state byte
	start uint64
}

// readStat reads /proc/PID/stat.
func readStat(pid int) (s stat, err error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return s, err
	}

	return parseStat(b)
}

// parseStat returns the state and the start time, fields 3 and 22. The process name in field 2
// may contain spaces and parentheses, but ends at the last parenthesis.
func parseStat(b []byte) (s stat, err error) {
	i := bytes.LastIndexByte(b, ')')
	f := strings.Fields(string(b[i+1:]))
	if i < 0 || len(f) < 20 {
		return s, errors.New("invalid format of /proc/PID/stat")
	}

	s.state = f[0][0]
	s.start, err = strconv.ParseUint(f[19], 10, 64)

	return s, err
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
