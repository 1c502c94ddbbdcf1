//go:build linux

package runtimetest

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// nestedMounts requires that a read-only mount includes the file systems that are mounted below its source, and
// that later mounts become visible.
func (s *suite) nestedMounts() {
	host := s.TempDir()
	s.Cleanup(func() { _, _ = mounts.Unmount(host) })
	mount := func(name string) {
		dir := filepath.Join(host, name)

		err := errors.Join(os.Mkdir(dir, 0o755), unix.Mount("test", dir, "tmpfs", 0, ""),
			os.WriteFile(dir+"/file", []byte(name), 0o600))
		if err != nil {
			s.Fatal(err)
		}
	}

	if err := unix.Mount("test", host, "tmpfs", 0, ""); err != nil {
		s.Fatal(err)
	}

	mount("early")
	c := s.containerIn(SandboxSpec{}, "forever") // pods with host mounts have no user namespace
	c.Mounts = []runtime.Mount{{Source: host, Target: "/host", ReadOnly: true, Follow: true}}
	s.start(s.create(c))
	mount("late")
	var out strings.Builder
	command := []string{
		"/toolbox", "file=/host/early/file", "file=/host/late/file", "write=/host/new", "write=/host/early/file",
	}

	_, err := s.Runtime.Exec(s.Context(), c.ID, command, false, runtime.ExecIO{Stdout: &out, Stderr: &out})
	if err != nil {
		s.Fatal(err)
	}

	want := "earlylateopen /host/new: read-only file system\nopen /host/early/file: read-only file system\n"
	if got := out.String(); got != want {
		s.Errorf("got %q, want %q", got, want)
	}

	// The container does not keep in use what the machine unmounts.
	if err := unix.Unmount(host+"/early", 0); err != nil {
		s.Fatal(err)
	}

	out.Reset()

	_, err = s.Runtime.Exec(s.Context(), c.ID, command[:2], false, runtime.ExecIO{Stdout: &out, Stderr: &out})
	if err != nil || !strings.Contains(out.String(), "no such file") {
		s.Errorf("after an unmount: got %q (%v), want no such file", &out, err)
	}
}

// nodeDevices requires that a container with the node's /dev can open a device that appears later, and still has
// its init process and commands.
func (s *suite) nodeDevices() {
	c := s.containerIn(SandboxSpec{}, "forever")
	c.Init = true
	c.Sandbox.Privileged = true
	c.Security = runtime.Security{Privileged: true}
	c.Mounts = []runtime.Mount{{Source: "/dev", Target: "/dev", Follow: true}}
	s.start(s.create(c))

	// The device has the numbers of /dev/null, 1:3.
	device := "/dev/test-" + rand.Text()
	if err := unix.Mknod(device, unix.S_IFCHR|0o600, int(unix.Mkdev(1, 3))); err != nil {
		s.Fatal(err)
	}

	defer os.Remove(device)

	for _, hasTerminal := range []bool{false, true} {
		var out strings.Builder
		command := []string{"/toolbox", "open=" + device, "print=done"}

		_, err := s.Runtime.Exec(s.Context(), c.ID, command, hasTerminal, runtime.ExecIO{Stdout: &out})
		if err != nil || strings.TrimSpace(out.String()) != "done" {
			s.Errorf("terminal %t: got %q (%v), want only done", hasTerminal, &out, err)
		}
	}
}

// mountOwners requires that the container's user gets a new directory, but not one that somebody has
// changed, and that a declared owner and mode always apply. A directory counts as new if root owns it, and its mode is
// 0777 or the declared one.
func (s *suite) mountOwners() {
	root := s.TempDir()
	type state struct {
		uid, gid int
		mode     uint32
	}

	cases := map[string]struct {
		was, want state
		mount     runtime.Mount
	}{
		"new":               {state{0, 0, 0o777}, state{102, 103, 0o777}, runtime.Mount{Owned: true}},
		"changed by a user": {state{5, 5, 0o777}, state{5, 5, 0o777}, runtime.Mount{Owned: true}},
		"changed by root":   {state{0, 0, 0o755}, state{0, 0, 0o755}, runtime.Mount{Owned: true}},
		"mode set before":   {state{0, 0, 0o700}, state{102, 103, 0o700}, runtime.Mount{Owned: true, Mode: 0o700}},
		"declared":          {state{5, 5, 0o755}, state{7, 8, 0o2770}, runtime.Mount{Owner: "7:8", Mode: 0o2770}},
		"declared root":     {state{5, 5, 0o777}, state{0, 0, 0o750}, runtime.Mount{Owner: "0:0", Mode: 0o750}},
		"not writable":      {state{0, 0, 0o777}, state{0, 0, 0o777}, runtime.Mount{}},
	}
	c := s.container()
	c.Security.User = "102:103"
	for name, tc := range cases {
		dir := filepath.Join(root, name)

		err := errors.Join(os.Mkdir(dir, 0o700), os.Chown(dir, tc.was.uid, tc.was.gid), unix.Chmod(dir, tc.was.mode))
		if err != nil {
			s.Fatal(err)
		}

		tc.mount.Source = dir
		tc.mount.Target = "/" + name
		c.Mounts = append(c.Mounts, tc.mount)
	}

	s.create(c)

	for name, tc := range cases {
		var st unix.Stat_t
		if err := unix.Stat(filepath.Join(root, name), &st); err != nil {
			s.Fatal(err)
		}

		if got := (state{int(st.Uid), int(st.Gid), st.Mode & 0o7777}); got != tc.want {
			s.Errorf("%s: user, group and mode are %+v, want %+v", name, got, tc.want)
		}
	}

	link := filepath.Join(root, "link")
	if err := os.Symlink(filepath.Join(root, "changed by root"), link); err != nil {
		s.Fatal(err)
	}

	for _, tc := range []struct {
		mount runtime.Mount
		want  error
	}{
		{runtime.Mount{Source: link, Target: "/link", Owner: "7:8"}, unix.ELOOP},
		{runtime.Mount{Source: root, Target: "/data", Owner: "nobody-here"}, runtime.ErrCannotStart},
	} {
		other := s.container()

		other.Mounts = []runtime.Mount{tc.mount}
		err := s.Runtime.Create(s.Context(), other)
		if !errors.Is(err, tc.want) || !strings.Contains(err.Error(), tc.mount.Target) {
			s.Errorf("%+v: %v, want %v", tc.mount, err, tc.want)
		}
	}

	if fi, err := os.Stat(link); err != nil || fi.Sys().(*syscall.Stat_t).Uid != 0 {
		s.Errorf("the target of a symbolic link has another owner: %v", err)
	}
}

// filesInMemory requires that the files which ended containers have left in memory count towards the memory limit
// of their pod. The container that does not start any more names the setting.
func (s *suite) filesInMemory() {
	const size, limit = 2 << 20, 24 << 20

	scratch := s.TempDir()
	if err := unix.Mount("test", scratch, "tmpfs", 0, ""); err != nil {
		s.Fatal(err)
	}

	s.Cleanup(func() { _, _ = mounts.Unmount(scratch) })

	pod := s.container()

	for i := range 2 * limit / size {
		name := fmt.Sprint("try-", i)

		file := filepath.Join(scratch, name)
		if err := os.WriteFile(file, nil, 0o600); err != nil {
			s.Fatal(err)
		}

		c := s.sibling(pod, name, fmt.Sprint("fill=", size))
		c.MemoryLimit = limit
		c.PodMemoryLimit = limit
		c.Mounts = []runtime.Mount{{Source: file, Target: "/filled"}}

		if err := s.startLikeAgent(c); err != nil {
			if refused, ok := errors.AsType[*runtime.SettingError](err); !ok || refused.Field != "memory" || i == 0 {
				s.Errorf("container %d: got %v, want a SettingError for memory after the first", i, err)
			}

			return
		}

		if e := s.exit(c.ID); e.Code != 0 && (i == 0 || !e.OOM) {
			s.Errorf("container %d ended with %+v, want code 0, or OOM after the first", i, e)
		}

		s.remove(c.ID)
	}

	s.Errorf("containers wrote %d MiB to memory with a limit of %d MiB", 2*limit>>20, limit>>20)
}

// userNamespaces requires that a container without capabilities can use what its user owns, and that the node
// sees other owners only where nothing is stored beyond the pod.
func (s *suite) userNamespaces() {
	const user = 700_000 // far above 65535, but among the userns.Size IDs of a pod

	if s.lacks(runtime.UserNamespaces) {
		s.wantRefusal(runtime.UserNamespaces, s.containerIn(SandboxSpec{HasUsers: true}, "forever"))
		return
	}

	disk := s.TempDir()
	memory := s.TempDir()

	err := errors.Join(
		os.WriteFile(disk+"/old", []byte("old\n"), 0o600),
		os.Chown(disk+"/old", user, user),
		os.Chown(disk, user, user),
		unix.Mount("test", memory, "tmpfs", 0, "mode=0700"),
		os.WriteFile(memory+"/secret", []byte("secret\n"), 0o400),
		os.Mkdir(memory+"/scratch", 0o700),
		os.MkdirAll(memory+"/keys/tls", 0o700),
		os.WriteFile(memory+"/keys/tls/key", []byte("key\n"), 0o400),
	)
	if err != nil {
		s.Fatal(err)
	}

	s.Cleanup(func() { _ = unix.Unmount(memory, unix.MNT_DETACH) })

	c := s.container(
		"file=/disk/old",
		"file=/secret",
		"file=/keys/tls/key",
		"write=/disk/new",
		"write=/scratch/new",
		"write=/dev/stdout",
		"forever",
	)
	c.Security = runtime.Security{User: fmt.Sprintf("%d:%[1]d", user), Capabilities: []string{}}
	c.Mounts = []runtime.Mount{
		{Source: disk, Target: "/disk"},
		{Source: memory + "/secret", Target: "/secret", ReadOnly: true, Owned: true},
		{Source: memory + "/keys", Target: "/keys", ReadOnly: true, Owned: true, Private: true},
		{Source: memory + "/scratch", Target: "/scratch", Owned: true, Mode: 0o700},
	}
	st := s.start(s.create(c))

	var out strings.Builder

	// The command repeats the container's steps without "forever". Each write step writes an x, also that to stdout.
	command := append([]string{"/toolbox"}, c.Args[:len(c.Args)-1]...)
	if _, err := s.Runtime.Exec(s.Context(), c.ID, command, false, runtime.ExecIO{Stdout: &out}); err != nil {
		s.Fatal(err)
	}

	if want := "old\nsecret\nkey\nx"; out.String() != want {
		s.Errorf("got %q, want %q", &out, want)
	}

	root := c.Sandbox.FirstID
	process := fmt.Sprint("/proc/", st.PID)

	for path, want := range map[string]uint32{
		process:                   root + user,
		process + "/fd/1":         root + user,
		process + "/root":         root,
		process + "/root/toolbox": root,
		memory + "/scratch/new":   root + user,
		disk + "/old":             user,
		disk + "/new":             user,
	} {
		if got := s.readOwner(path); got != want {
			s.Errorf("on the node, %s belongs to %d, want %d", path, got, want)
		}
	}
}

func (s *suite) readOwner(path string) uint32 {
	s.Helper()

	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		s.Fatal(err)
	}

	return st.Uid
}

// copiesFiles requires that the files of an image can be copied without a container.
func (s *suite) copiesFiles() {
	var copied runtime.DiskUsage

	order := runtime.FileCopy{ID: s.container().ID, Image: s.Image, Dir: "/", Into: s.TempDir()}
	order.Progress = func(now runtime.DiskUsage) { copied = now }

	if err := s.Runtime.CopyFiles(s.Context(), order); err != nil {
		s.Fatal(err)
	}

	if fi, err := os.Stat(order.Into + "/toolbox"); err != nil || fi.Size() == 0 || fi.Size() > copied.Bytes {
		s.Errorf("got %v (%v) and the progress %+v, want the program", fi, err, copied)
	}

	order.Dir = "/missing"
	s.wantError("missing directory", s.Runtime.CopyFiles(s.Context(), order), runtime.ErrNoDirectory)

	order.Dir = "/toolbox"
	s.wantError("file", s.Runtime.CopyFiles(s.Context(), order), runtime.ErrCannotStart)

	order.Image = "absent:1"
	s.wantError("absent image", s.Runtime.CopyFiles(s.Context(), order), runtime.ErrNotFound)
}
