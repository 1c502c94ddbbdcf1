//go:build linux

package dev

import (
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/detached"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestInCgroup(t *testing.T) {
	groups := []procfs.Cgroup{{Path: "/clusterd/demo/w1/pod"}, {Path: "/user.slice"}}
	for group, want := range map[string]bool{
		"/clusterd/demo/w1": true, "/clusterd/demo": true, "/clusterd/demo/w1/pod": true,
		"/clusterd/demo/w": false, "/clusterd/dem": false, "/clusterd/demo/w2": false,
	} {
		t.Run(group, func(t *testing.T) {
			if got := isInCgroup(groups, group); got != want {
				t.Errorf("isInCgroup = %t, want %t", got, want)
			}
		})
	}
}

// TestScopeExcludesThisMachine checks that the scope of a cluster that does not exist contains
// no processes of this machine.
func TestScopeExcludesThisMachine(t *testing.T) {
	c, err := Open(Config{Name: "nosuchcluster"})
	if err != nil {
		t.Fatal(err)
	}

	scope, err := c.scopeOf(Member{Name: "w1"})
	if err != nil || len(scope.namespaces) != 0 {
		t.Errorf("got %+v (%v), want no namespaces", scope, err)
	}

	pids, err := scope.listProcesses()
	if err != nil || len(pids) != 0 {
		t.Errorf("processes of a cluster that does not exist = %v (%v), want none", pids, err)
	}

	if _, err := c.Plan(); err == nil || !strings.Contains(err.Error(), "clusterd dev up") {
		t.Errorf("plan: got %v, want the advice to run clusterd dev up", err)
	}
}

// TestKillAllWaitsForASlowExit kills the first process of a PID namespace. It leaves its network namespace at once,
// but ends only when a stopped nsenter has continued and reaped its child.
func TestKillAllWaitsForASlowExit(t *testing.T) {
	testkit.Require(t, testkit.Root, testkit.Program("nsenter"))

	first := startChild(t, syscall.CLONE_NEWNET|syscall.CLONE_NEWPID, "sleep", "600")
	// nsenter stops when its child does.
	reaper := startChild(t, 0, "nsenter", "--pid", "--target", strconv.Itoa(first.PID), "sh", "-c", "kill -STOP $$")
	testkit.Eventually(t, "nsenter has stopped", func() bool {
		process, _ := procfs.NewProc(reaper.PID)
		stat, err := process.Stat()

		return err == nil && stat.State == "T"
	})

	var namespace syscall.Stat_t
	if err := syscall.Stat(fmt.Sprintf("/proc/%d/ns/net", first.PID), &namespace); err != nil {
		t.Fatal(err)
	}

	resume := time.AfterFunc(500*time.Millisecond, func() { _ = syscall.Kill(reaper.PID, syscall.SIGCONT) })
	defer resume.Stop()

	killed, err := processScope{namespaces: map[uint64]bool{namespace.Ino: true}}.killAll()
	if killed != 1 || err != nil || !first.HasExited() {
		t.Errorf("killed %d (%v), and the process has exited: %t; want 1 and true", killed, err, first.HasExited())
	}
}

// startChild starts a program in new namespaces. It is killed when the test ends.
func startChild(t *testing.T, cloneFlags uintptr, program string, args ...string) *detached.Process {
	t.Helper()

	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: cloneFlags, Setsid: true}

	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { _ = cmd.Wait() })

	process, err := detached.Open(cmd.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(process.Release)

	return process
}
