//go:build linux

package keeper

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/launch"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/message"
)

func must(t *testing.T, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}

func connect(t *testing.T) (a, b *os.File) {
	t.Helper()

	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	must(t, err)

	a = os.NewFile(uintptr(pair[0]), "a")
	b = os.NewFile(uintptr(pair[1]), "b")

	t.Cleanup(func() { _ = errors.Join(a.Close(), b.Close()) }) // the test may have closed them

	return a, b
}

// startKeeper returns the agent's connection to a keeper, and a channel for the result of the keeper.
func startKeeper(t *testing.T, order Order) (*os.File, <-chan error) {
	t.Helper()

	path := filepath.Join(t.TempDir(), "order")
	must(t, message.Write(path, order))

	ours, theirs := connect(t)
	result := make(chan error, 1)

	go func() {
		err := Run(path, theirs)
		_ = theirs.Close() // like the end of its process

		result <- err
	}()

	return ours, result
}

func TestEndsIfTheAgentLeavesWithoutAHandover(t *testing.T) {
	order := Order{StatePath: filepath.Join(t.TempDir(), "state")}
	conn, result := startKeeper(t, order)

	must(t, conn.Close())

	if err := <-result; !errors.Is(err, io.EOF) {
		t.Errorf("got %v, want %v", err, io.EOF)
	}

	if _, err := os.Stat(order.StatePath); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("state: got %v, want no file", err)
	}
}

func TestHandoverReturnsAfterTheStartIsSaved(t *testing.T) {
	order := Order{StatePath: filepath.Join(t.TempDir(), "state")}
	conn, result := startKeeper(t, order)

	program := exec.Command("cat")
	input, err := program.StdinPipe()
	must(t, errors.Join(err, program.Start()))

	defer input.Close()

	pidfd, err := unix.PidfdOpen(program.Process.Pid, 0)
	must(t, err)

	defer unix.Close(pidfd)

	toLauncher, launcher := connect(t)

	go func() {
		defer launcher.Close() // like the start of its command

		streams, _ := launch.Receive(launcher, &launch.Order{})
		for _, fd := range streams {
			_ = unix.Close(fd)
		}
	}()

	handover := Handover{PID: program.Process.Pid, OOMFile: os.DevNull}
	must(t, handover.Send(conn, toLauncher.Fd(), uintptr(pidfd)))

	var state State
	must(t, message.Read(order.StatePath, &state))

	if state.PID != handover.PID || state.StartedAt.IsZero() || !state.EndedAt.IsZero() {
		t.Errorf("got %+v, want process %d with a start and no end", state, handover.PID)
	}

	must(t, errors.Join(input.Close(), program.Wait(), <-result, message.Read(order.StatePath, &state)))

	if state.EndedAt.IsZero() {
		t.Errorf("got %+v, want an end", state)
	}

	if err := handover.Send(conn, toLauncher.Fd(), uintptr(pidfd)); err != nil {
		t.Errorf("handover to a keeper that has ended: got %v, want nil, so that the agent reads its log", err)
	}
}

func TestStartsNothingWithoutALease(t *testing.T) {
	dir := t.TempDir()
	conn, result := startKeeper(t, Order{StatePath: filepath.Join(dir, "state"), Lease: filepath.Join(dir, "lease")})

	// Both files of the handover are a closed connection, so a start would fail with another error.
	toLauncher, launcher := connect(t)
	must(t, launcher.Close())
	must(t, Handover{OOMFile: os.DevNull}.Send(conn, toLauncher.Fd(), toLauncher.Fd()))

	if err := <-result; err == nil || !strings.Contains(err.Error(), "no valid run lease") {
		t.Errorf("got %v, want a refusal that names the lease", err)
	}
}
