//go:build linux

package runtimetest

import (
	"os"
	"path/filepath"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// debugContainerSeesItsTarget requires that a debug container has the namespaces, user and resolver of its target, and
// its files with their restrictions.
func (s *suite) debugContainerSeesItsTarget() {
	if s.lacks(runtime.DebugContainers) {
		s.Skip("the part DebugContainer requires the refusal")
	}

	dir := s.TempDir()
	hosts := filepath.Join(dir, "hosts")

	if err := os.WriteFile(hosts, []byte("of the pod\n"), 0o644); err != nil {
		s.Fatal(err)
	}

	target := s.container("forever")
	target.Security.User = "10001:10002"
	target.Mounts = []runtime.Mount{
		{Source: dir, Target: "/data", ReadOnly: true, Owned: true},
		{Source: hosts, Target: "/etc/hosts", ReadOnly: true},
	}
	targetPID := s.start(s.create(target)).PID

	debug := s.debugFor(target, "debug")
	debug.Security.ReadOnlyRoot = true
	debugPID := s.start(s.create(debug)).PID

	for _, kind := range []string{"pid", "net", "ipc", "uts", "user"} {
		if !s.isSameNamespace(namespacePath(targetPID, kind), namespacePath(debugPID, kind)) {
			s.Errorf("the debug container is not in the %s namespace of its target", kind)
		}
	}

	for step, want := range map[string]string{
		"id":                          "10001:10002\n",
		"rights":                      s.runSteps(target.ID, "rights"),
		"file=/etc/hosts":             "of the pod\n",
		"file=/target/data/hosts":     "of the pod\n",
		"write=/target/data/new":      "open /target/data/new: read-only file system\n",
		"write=/target/proc/1/comm":   "open /target/proc/1/comm: no such file or directory\n",
		"write=/target/dev/shm/trace": "",
	} {
		if got := s.runSteps(debug.ID, step); got != want {
			s.Errorf("%s: got %q, want %q", step, got, want)
		}
	}

	if got := s.runSteps(target.ID, "file=/dev/shm/trace"); got != "x" {
		s.Errorf("the target reads %q, want what the debug container has written", got)
	}
}

// debugContainerLeavesNoProcesses requires that its removal during a command leaves no zombies to a target that does
// not reap them.
func (s *suite) debugContainerLeavesNoProcesses() {
	if s.lacks(runtime.DebugContainers) {
		s.Skip("the part DebugContainer requires the refusal")
	}

	target := s.container("forever")
	first := s.start(s.create(target)).PID

	debug := s.debugFor(target, "debug")
	s.start(s.create(debug))

	ended := make(chan struct{})
	go func() {
		defer close(ended)

		command := []string{"/toolbox", "fork=2", "forever"}
		_, _ = s.Runtime.Exec(s.Context(), debug.ID, command, false, runtime.ExecIO{}) // the removal may fail it
	}()

	testkit.Eventually(s.T, "the command has its children", func() bool { return len(s.listIdleProcesses(first)) == 2 })
	s.remove(debug.ID)
	<-ended

	if n := len(s.listProcesses(first)); n != 1 {
		s.Errorf("got %d processes, want only that of the target", n)
	}
}
