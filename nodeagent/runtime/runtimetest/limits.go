package runtimetest

import (
	"context"
	"errors"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// output runs a container until it ends and returns what it has printed.
func (s *suite) output(c runtime.Container) string {
	s.Helper()

	s.start(s.create(c))
	s.exit(c.ID)

	return s.log(c)
}

// oomOfChild requires that a container whose child process was killed because memory ran
// out counts as out of memory, whatever its exit code.
func (s *suite) oomOfChild() {
	c := s.container("oom-child", "exit=1")
	c.MemoryLimit = 32 << 20
	s.start(s.create(c))

	if e := s.exit(c.ID); e.Code != 1 || !e.OOM {
		s.Errorf("got the exit %+v, want code 1 and OOM", e)
	}
}

// oomKills requires that a killed child process is counted and reported by an event while
// its container continues.
func (s *suite) oomKills() {
	ctx, cancel := context.WithTimeout(s.Context(), testkit.Timeout)
	defer cancel()

	events, err := s.Runtime.Events(ctx)
	if err != nil {
		s.Fatal(err)
	}

	c := s.container("oom-child", s.wait(1), "oom-child", "forever")
	c.MemoryLimit = 32 << 20
	s.start(s.create(c))

	for s.status(c.ID).OOMKills < 2 {
		if _, ok := <-events; !ok {
			s.Fatalf("no event for a killed process: %+v", s.status(c.ID))
		}
	}

	if st := s.status(c.ID); st.State != runtime.Running || st.OOMKills != 2 {
		s.Errorf("status = %+v, want running after 2 kills", st)
	}
}

func (s *suite) pidLimit() {
	c := s.container("fork=64", s.wait(1), "exit=0")
	c.PIDLimit = 16

	// Threads count against the limit, too. So the Go runtime may fail to start one before a fork fails.
	got := s.output(c)
	if !strings.Contains(got, "resource temporarily unavailable") && !strings.Contains(got, "pthread_create") &&
		!strings.Contains(got, "newosproc") {
		s.Errorf("64 children fit into 16 processes: %s", got)
	}

	if e := s.exit(c.ID); e.OOM {
		s.Errorf("exit = %+v, want no OOM", e)
	}
}

func (s *suite) user() {
	for user, want := range map[string]string{"": "0:0", "10001": "10001:0", "10001:10002": "10001:10002"} {
		c := s.container("id")
		c.Security.User = user
		if got := s.output(c); got != "stdout: "+want+"\n" {
			s.Errorf("user %q: got %q, want %q", user, got, want)
		}
	}

	c := s.container("id")
	c.Security.User = "ghost"

	err := s.Runtime.Create(s.Context(), c)
	if !errors.Is(err, runtime.ErrCannotStart) || !strings.Contains(err.Error(), "user ghost") {
		s.Errorf("unknown user: got %v, want ErrCannotStart with the name", err)
	}
}

// forbiddenRoot requires that a container neither starts as root nor can become it.
func (s *suite) forbiddenRoot() {
	for _, security := range []runtime.Security{
		{},
		// "00" is root, too, which a comparison with "0" would miss.
		{User: "00:7"},
		{Privileged: true},
		{User: "7", Ambient: []string{"SETUID"}},
	} {
		c := s.container("id")
		c.Security = security
		c.Security.ForbidsRoot = true

		err := s.Runtime.Create(s.Context(), c)
		if !errors.Is(err, runtime.ErrCannotStart) || !strings.Contains(err.Error(), "allow.root") {
			s.Errorf("%+v: got %v, want ErrCannotStart with allow.root", security, err)
		}
	}

	c := s.container("rights")
	c.Security = runtime.Security{User: "7", NewRights: true, ForbidsRoot: true}

	// The four fields are explained at rights.
	if got, want := s.output(c), "stdout: 0 0 1 2\n"; got != want {
		s.Errorf("another user: got %q, want %q, which has no-new-privileges", got, want)
	}
}

func (s *suite) readOnlyRoot() {
	dir := s.TempDir()
	c := s.container("write=/file", "write=/mnt/rw/file", "write=/mnt/ro/file")

	c.Security.ReadOnlyRoot = true
	c.Mounts = []runtime.Mount{{Source: dir, Target: "/mnt/rw"}, {Source: dir, Target: "/mnt/ro", ReadOnly: true}}
	want := "stdout: open /file: read-only file system\nstdout: open /mnt/ro/file: read-only file system\n"
	if got := s.output(c); got != want {
		s.Errorf("got %q, want %q", got, want)
	}

	c = s.container("write=/file", "exit=0")
	if got := s.output(c); got != "" {
		s.Errorf("one that may write: got %q, want %q", got, "")
	}
}

// rights checks effective and ambient capabilities, no-new-privileges and seccomp, as the
// kernel reports them, in that order. Capabilities are hexadecimal masks: a00405fb is the default set, and 1000 is
// NET_ADMIN. Seccomp is 2 with a filter, and 0 without.
func (s *suite) rights() {
	for _, c := range []struct {
		security runtime.Security
		want     string
	}{
		{runtime.Security{}, "a00405fb 0 1 2"},
		{runtime.Security{Capabilities: []string{}}, "0 0 1 2"},
		{runtime.Security{Capabilities: []string{"NET_ADMIN"}}, "1000 0 1 2"},
		{
			runtime.Security{
				Capabilities: []string{"NET_ADMIN", "CHOWN"},
				Ambient:      []string{"NET_ADMIN"},
				User:         "10001:10001",
			},
			"1000 1000 1 2",
		},
		{runtime.Security{NewRights: true}, "a00405fb 0 0 2"},
		{runtime.Security{Unconfined: true}, "a00405fb 0 1 0"},
	} {
		spec := s.container("rights")
		spec.Security = c.security
		if got := s.output(spec); got != "stdout: "+c.want+"\n" {
			s.Errorf("%+v: want %s, got %s", c.security, c.want, got)
		}
	}

	spec := s.container("rights")
	spec.Security = runtime.Security{Privileged: true, NewRights: true}
	if got := s.output(spec); !strings.HasSuffix(got, "ff 0 0 0\n") {
		s.Errorf("privileged: got %s, want all capabilities and no restrictions", got)
	}
}

func (s *suite) devices() {
	for security, want := range map[*runtime.Security]string{
		{}:                                  "stdout: open /dev/net/tun: no such file or directory\n",
		{Devices: []string{"/dev/net/tun"}}: "",
		{Privileged: true}:                  "",
	} {
		c := s.containerIn(SandboxSpec{}, "open=/dev/net/tun", "exit=0") // pods with devices have no user namespace
		c.Security = *security

		if got := s.output(c); got != want {
			s.Errorf("%+v: got %q, want %q", security, got, want)
		}
	}

	c := s.container("exit=0")
	c.Security.Devices = []string{"/dev/absent"}

	err := s.Runtime.Create(s.Context(), c)
	if !errors.Is(err, runtime.ErrCannotStart) ||
		!strings.HasSuffix(err.Error(), "the node has no device /dev/absent") {
		s.Errorf("missing device: got %v, want ErrCannotStart with the path", err)
	}
}
