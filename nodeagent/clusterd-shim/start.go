//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	bootapi "github.com/containerd/containerd/api/runtime/bootstrap/v1"
	"github.com/containerd/containerd/v2/defaults"
	"github.com/containerd/containerd/v2/pkg/namespaces"
	"github.com/containerd/containerd/v2/pkg/schedcore"
	"github.com/containerd/containerd/v2/pkg/shim"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/journal"
)

// findOrStartServer returns the address of the shim for the container in the working directory. It starts that shim,
// unless the pod has one. containerd's own Start would override the settings of Go's runtime in serveEnv.
func findOrStartServer(ctx context.Context, params *bootapi.BootstrapParams) (string, error) {
	spec, err := readSpec(".")
	if err != nil {
		return "", err
	}

	// Not in Create: after an upgrade, the pod's shim may be of a version that would start the container without its
	// secrets. This command always has the version of the agent.
	if err := linkSpec(".", spec.Annotations[journal.SpecAnnotation]); err != nil {
		return "", fmt.Errorf("use the spec with secrets: %w", err)
	}

	ctx = namespaces.WithNamespace(ctx, params.GetNamespace())
	dir := cmp.Or(params.GetSocketDir(), filepath.Join(defaults.DefaultStateDir, "s"))
	group := cmp.Or(spec.Annotations[journal.GroupAnnotation], params.GetInstanceID())

	// The address is a hash that includes group, so the containers of a pod find the same shim. The false selects the
	// shim's main socket, and not its debug socket.
	address, err := shim.CreateSocketAddress(ctx, dir, params.GetContainerdGrpcAddress(), group, false)
	if err != nil {
		return "", err
	}

	if isDead(address) {
		if err := startServer(address, params, spec.Annotations[journal.MemoryAnnotation]); err != nil {
			return "", fmt.Errorf("start a shim at %s: %w", address, err)
		}
	}

	return address, nil
}

// isDead reports whether no process listens at the address. It has no timeout: on a node that stalls, a second
// shim would take the socket of the first.
func isDead(address string) bool {
	conn, err := shim.AnonDialer(address, 0)
	if err == nil {
		conn.Close()
	}

	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)
}

// startServer runs the command "serve" with a new socket at the address. Clients can connect at once.
func startServer(address string, params *bootapi.BootstrapParams, memoryDir string) (err error) {
	// containerd copies this FIFO to its log. Without O_NONBLOCK, the call would hang if containerd has died.
	output, err := os.OpenFile("log", os.O_WRONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer output.Close()

	socket, err := replaceSocket(address)
	if err != nil {
		return err
	}
	defer socket.Close()

	defer func() {
		if err != nil {
			_ = shim.RemoveSocket(address)
		}
	}()

	cmd, err := newServeCommand(params)
	if err != nil {
		return err
	}

	// The library for runc writes the variables of each exec command into a file there, and otherwise into /tmp.
	if memoryDir != "" {
		cmd.Env = append(cmd.Env, "XDG_RUNTIME_DIR="+memoryDir)
	}

	cmd.Stderr = output
	cmd.ExtraFiles = []*os.File{socket}

	if os.Getenv("SCHED_CORE") != "" { // a setting of an external containerd
		if err := schedcore.Create(schedcore.ProcessGroup); err != nil {
			return fmt.Errorf("enable core scheduling: %w", err)
		}
	}

	if err := cmd.Start(); err != nil {
		return err
	}

	if err := shim.AdjustOOMScore(cmd.Process.Pid); err != nil {
		return errors.Join(err, cmd.Process.Kill())
	}

	return nil
}

// replaceSocket returns a listening socket. It removes the one that a dead shim has left at the address.
func replaceSocket(address string) (*os.File, error) {
	if err := shim.RemoveSocket(address); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	listener, err := shim.NewSocket(address)
	if err != nil {
		return nil, err
	}
	defer listener.Close()

	// The socket outlives this process: the new shim inherits a copy.
	listener.SetUnlinkOnClose(false)

	return listener.File()
}

func newServeCommand(params *bootapi.BootstrapParams) (*exec.Cmd, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}

	cmd := exec.Command(program, serveCommand,
		"-namespace", params.GetNamespace(),
		"-id", params.GetInstanceID(),
		"-ttrpc-address", params.GetContainerdTtrpcAddress(),
	)
	if params.GetLogLevel() <= bootapi.LogLevel_LOG_LEVEL_DEBUG {
		cmd.Args = append(cmd.Args, "-debug")
	}

	// The shim must not run in the container's bundle directory. containerd's task service would find addressFile
	// there, and remove that socket when it ends, even if the socket belongs to the next shim by then.
	cmd.Dir = "/"
	cmd.Env = append(os.Environ(), serveEnv...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}

	return cmd, nil
}
