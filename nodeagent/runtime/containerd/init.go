//go:build linux

package containerd

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/pkg/oci"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/command"
)

// clusterd-init is a helper program that is mounted into containers. It wraps exec commands, to end or reap the
// processes that they leave behind. As PID 1, it passes signals on to the container's program.

func (c Config) init() string { return filepath.Join(filepath.Dir(c.Shim), "clusterd-init") }

// initMount returns the mount of clusterd-init.
func (c Config) initMount() []specs.Mount {
	return []specs.Mount{
		{
			Type:        "bind",
			Source:      c.init(),
			Destination: command.InitPath,
			Options:     []string{"bind", "private", "ro", "nosuid", "nodev"},
		},
	}
}

// hasInit reports whether a container has clusterd-init mounted. One that another version has created may have it at
// another path, and its exec checks must not fail after an upgrade.
func hasInit(spec *specs.Spec) bool {
	return slices.ContainsFunc(spec.Mounts, func(m specs.Mount) bool { return m.Destination == command.InitPath })
}

// withInitProcess makes clusterd-init PID 1, in one of its modes, and passes it the program.
func withInitProcess(mode string) oci.SpecOpts {
	return func(_ context.Context, _ oci.Client, _ *containers.Container, s *specs.Spec) error {
		s.Process.Args = slices.Concat([]string{command.InitPath, mode}, s.Process.Args)
		return nil
	}
}

// stopInit ends a command with its processes and waits for that. It repeats the signal,
// because clusterd-init misses signals while it starts. It drops its errors: it only cleans up after an exec that
// already has an error to report.
func stopInit(ctx context.Context, p client.Process, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	exited, err := p.Wait(ctx)
	if err != nil {
		return
	}

	ticker := time.NewTicker(50 * time.Millisecond)
	defer ticker.Stop()

	for p.Kill(ctx, command.StopSignal) == nil {
		select {
		case <-exited:
			return
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

// canRun reports whether the container of the process pid has the program of p. If not, the caller starts p without
// clusterd-init, so that users get runc's error message.
func canRun(pid int, p *specs.Process) bool {
	root, err := unix.Open(fmt.Sprintf("/proc/%d/root", pid), unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(root)

	return slices.ContainsFunc(listProgramPaths(p), func(path string) bool { return isProgram(root, path) })
}

// isProgram reports whether an executable file exists, as seen by a process of the
// container.
// With RESOLVE_IN_ROOT, an absolute link of the image leads into the container, not to a file of the node.
func isProgram(root int, path string) bool {
	fd, err := unix.Openat2(root, path, &unix.OpenHow{
		Flags:   unix.O_PATH | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_IN_ROOT,
	})
	if err != nil {
		return false
	}
	defer unix.Close(fd)

	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return false
	}

	return st.Mode&unix.S_IFMT == unix.S_IFREG && st.Mode&0o111 != 0
}
