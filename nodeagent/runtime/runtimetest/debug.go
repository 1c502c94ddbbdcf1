package runtimetest

import (
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// debugFor returns a debug container for a target.
func (s *suite) debugFor(target runtime.Container, name string) runtime.Container {
	c := s.sibling(target, name)
	c.Target = target.ID
	c.LogPath = ""

	return c
}

// runSteps runs a toolbox script as a command in a container, and returns its output.
func (s *suite) runSteps(id string, script ...string) string {
	s.Helper()

	var out strings.Builder

	command := append([]string{"/toolbox"}, script...)
	if _, err := s.Runtime.Exec(s.Context(), id, command, false, runtime.ExecIO{Stdout: &out}); err != nil {
		s.Fatal(err)
	}

	return out.String()
}

// debugContainer requires that a debug container idles for commands, and lives no longer than its target.
func (s *suite) debugContainer() {
	target := s.container("forever")
	pid := s.start(s.create(target)).PID

	first := s.debugFor(target, "first")
	if s.lacks(runtime.DebugContainers) {
		s.wantRefusal(runtime.DebugContainers, first)
		return
	}

	s.start(s.create(first))

	if got := s.runSteps(first.ID, "print=hello"); got != "hello\n" {
		s.Errorf("got %q, want hello", got)
	}

	s.remove(first.ID)
	s.wantRunning(target.ID, pid)

	second := s.debugFor(target, "second")
	s.start(s.create(second))

	unstarted := s.create(s.debugFor(target, "unstarted"))

	s.signal(target.ID, "SIGKILL")
	s.exit(target.ID)
	s.exit(second.ID)

	_, err := s.Runtime.Start(s.Context(), unstarted)
	s.wantError("start after the end of the target", err, runtime.ErrNotRunning)

	err = s.Runtime.Create(s.Context(), s.debugFor(target, "late"))
	s.wantError("create after the end of the target", err, runtime.ErrNotRunning)
}
