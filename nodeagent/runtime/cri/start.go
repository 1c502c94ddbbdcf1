//go:build linux

package cri

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	criapi "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/detached"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/keeper"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/message"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/podgroup"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/starterror"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/lease"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/stats"
)

// Two processes take part in a start (decision 80). The launcher is the container's first process, which waits until
// the node has confined it, and then runs the program. The keeper is a process on the node that writes the container's
// state and log, and enforces its run lease. Below, id is our ID of a container, and builtID is the ID that the CRI
// runtime has given it.

// exitInterval is how often the runtime is asked whether a launcher that has not connected yet has ended.
const exitInterval = 200 * time.Millisecond

var (
	errForeignNetwork = errors.New("the runtime has not used the CNI configuration of clusterd: remove other files " +
		"from its directory of networks; " + setupAdvice)
	errNoLauncher = errors.New("the launcher has ended before it reached the node")
)

// Start starts a container. A runtime starts each one only once, so Start removes a container that has not reached
// its keeper. The next call returns runtime.ErrNotFound, and the caller creates it again.
func (r *Runtime) Start(ctx context.Context, id string) (runtime.Status, error) {
	c, err := r.config.loadRecord(id)
	if err != nil {
		return runtime.Status{}, fmt.Errorf("start %w", err)
	}
	defer r.pods.Lock(c.Pod)()

	if err := r.start(ctx, id); err != nil {
		return runtime.Status{}, fmt.Errorf("start container %s: %w", id, err)
	}

	return r.Status(ctx, id)
}

// start is idempotent: if the keeper of an earlier call has written a state, start returns the result of that call.
func (r *Runtime) start(ctx context.Context, id string) error {
	ctx, cancel := changeContext(ctx)
	defer cancel()

	state, err := r.config.waitForKeeper(ctx, id)
	if err == nil && state == nil {
		state, err = r.startNew(ctx, id)
	}

	if err == nil && state.Failure != nil {
		return explainFailure(state.Failure)
	}

	return err
}

// waitForKeeper returns the state of a container once no keeper is starting it. The state is nil if no keeper has let
// the program start.
func (c Config) waitForKeeper(ctx context.Context, id string) (state *keeper.State, err error) {
	waitErr := waitUntil(ctx, func() bool {
		// In this order: a keeper that has ended has written its last state before.
		hasKeeper := c.isKept(id)
		state, err = c.loadState(id)

		return err != nil || !hasKeeper || !isStarting(state)
	})
	if waitErr != nil {
		return nil, fmt.Errorf("wait for its keeper: %w", waitErr)
	}

	return state, err
}

func isStarting(state *keeper.State) bool {
	return state == nil || (state.StartedAt.IsZero() && state.Failure == nil)
}

// startNew starts a container that has no state.
func (r *Runtime) startNew(ctx context.Context, id string) (*keeper.State, error) {
	// Start has read the record before it held the pod's lock, so the container may have been removed since.
	c, err := r.config.loadRecord(id)
	if err != nil {
		return nil, err
	}

	if err := lease.Check(c.Lease); err != nil {
		return nil, err
	}

	built, err := r.findContainer(ctx, id)
	if err != nil {
		return nil, err
	}

	// An agent that was killed halfway can leave a record whose CRI container is missing or was already started.
	// Neither can start, so the caller must create the container again.
	if built == nil || built.GetState() != criapi.ContainerState_CONTAINER_CREATED {
		return nil, cmp.Or(r.remove(ctx, id), runtime.ErrNotFound)
	}

	state, err := r.launch(ctx, c, built.GetId())
	if err == nil {
		return state, nil
	}

	cleanup, cancel := changeContext(ctx)
	defer cancel()

	if errors.Is(err, errForeignNetwork) {
		// The runtime's settings have changed, so Verify must test it again. The sandbox has the wrong network for
		// good. Once it is stopped, the next Create replaces it.
		r.verified.Store(nil)

		request := &criapi.StopPodSandboxRequest{PodSandboxId: built.GetPodSandboxId()}
		_, stopErr := r.client.StopPodSandbox(cleanup, request)
		err = errors.Join(err, stopErr)
	}

	return nil, errors.Join(err, r.remove(cleanup, id))
}

// launch starts the launcher, and hands it to a keeper. After an error, the program has not run.
func (r *Runtime) launch(ctx context.Context, c *record, builtID string) (*keeper.State, error) {
	socket, err := r.config.listen(c.ID, firstSocket)
	if err != nil {
		return nil, err
	}
	defer socket.close()

	keeperConn, err := r.startProcesses(ctx, c, builtID)
	if err != nil {
		return nil, err
	}
	defer keeperConn.Close()

	running, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	// A launcher that exits will never connect, so its exit cancels the wait in accept.
	go func() { stop(r.waitForExit(running, c.ID, builtID)) }()

	launched, err := socket.accept(running, checkFirst)
	if err != nil {
		return nil, fmt.Errorf("wait for its launcher: %w", err)
	}
	defer launched.close()

	group, err := r.confine(ctx, c, launched.process)
	if err != nil {
		return nil, err
	}

	// handOver takes no context. Closing the connection interrupts its wait for the keeper.
	defer context.AfterFunc(ctx, func() { _ = keeperConn.Close() })()

	if err := r.config.handOver(c, launched, group, keeperConn); err != nil {
		return nil, fmt.Errorf("hand it to its keeper: %w", cmp.Or(ctx.Err(), err))
	}

	state, err := r.config.waitForKeeper(ctx, c.ID)
	if err == nil && state == nil {
		err = fmt.Errorf("its keeper has ended: %s", r.config.readLog(c.ID, keeperLog))
	}

	return state, err
}

// startProcesses starts the launcher and the keeper at the same time, and returns the connection to the keeper.
func (r *Runtime) startProcesses(ctx context.Context, c *record, builtID string) (*os.File, error) {
	started := make(chan error, 1)

	go func() {
		_, err := r.client.StartContainer(ctx, &criapi.StartContainerRequest{ContainerId: builtID})
		started <- err
	}()

	keeperConn, keeperErr := r.config.startKeeper(c)

	if err := <-started; err != nil {
		_ = keeperConn.Close() // accepts nil

		// The pod's memory was just enough for runc create, so each retry would be killed at the same step. The runtime
		// has removed the cgroup that has counted the kill.
		if strings.Contains(err.Error(), "cannot start a stopped process") {
			err = fmt.Errorf("%s: %w", starterror.InitOOMKilled, err)
		}

		return nil, starterror.Explain(err)
	}

	if keeperErr != nil {
		return nil, fmt.Errorf("start its keeper: %w", keeperErr)
	}

	return keeperConn, nil
}

// waitForExit returns why the launcher has ended, or the error of ctx.
func (r *Runtime) waitForExit(ctx context.Context, id, builtID string) error {
	for wait.Sleep(ctx, exitInterval) == nil {
		reply, err := r.client.ContainerStatus(ctx, &criapi.ContainerStatusRequest{ContainerId: builtID})
		if err != nil || reply.GetStatus().GetState() != criapi.ContainerState_CONTAINER_EXITED {
			continue
		}

		if reply.GetStatus().GetReason() == oomReason {
			return starterror.Explain(errors.New(starterror.InitOOMKilled))
		}

		return fmt.Errorf("%w: %s", errNoLauncher, r.config.readLog(id, launcherLog))
	}

	return ctx.Err()
}

// readLog returns the first line of a file in the working directory of a container.
func (c Config) readLog(id, name string) string {
	text, _ := os.ReadFile(c.workPath(id, name))
	line, _, _ := strings.Cut(string(text), "\n")

	return cmp.Or(line, "it has printed nothing")
}

// confine checks a launcher and applies what CRI cannot express. It returns the cgroup of the container.
func (r *Runtime) confine(ctx context.Context, c *record, process *detached.Process) (*stats.Group, error) {
	pid := process.PID

	// Without Net, the sandbox keeps the network namespace that the runtime gave it, so there is nothing to compare.
	if c.Net != "" {
		isOurs, err := isSameFile(c.Net, namespacePath(pid, "net"))
		if err != nil {
			return nil, err
		}

		if !isOurs {
			return nil, errForeignNetwork
		}
	}

	if err := restrictMounts(process, c); err != nil {
		return nil, err
	}

	group, err := stats.OfProcess(pid)
	if err != nil {
		return nil, err
	}

	if process.HasExited() { // the cgroup may be that of another process
		return nil, detached.ErrExited
	}

	raiseUlimits(pid, c.Launch.Ulimits)

	return group, r.config.newDriver(c.IsSystemd).limit(ctx, c, group.Path("pids"))
}

// startKeeper returns the connection to a new keeper. If that is closed before handOver, the keeper ends.
func (c Config) startKeeper(of *record) (*os.File, error) {
	lock, err := c.lockKeeper(of.ID)
	if err != nil {
		return nil, err
	}
	defer lock.Close()

	if err := c.writeOrder(of); err != nil {
		return nil, err
	}

	log, err := os.Create(c.workPath(of.ID, keeperLog))
	if err != nil {
		return nil, err
	}
	defer log.Close()

	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(pair[1])

	conn := os.NewFile(uintptr(pair[0]), "keeper")

	process, err := detached.Start(detached.Command{
		Path:  c.program(KeeperProgram),
		Args:  []string{c.program(KeeperProgram), "keep", c.workPath(of.ID, keeperOrder)},
		Env:   []string{"GOMAXPROCS=1", "GODEBUG=disablethp=1"}, // both save memory
		Files: []uintptr{detached.Null, detached.Null, log.Fd(), keeper.AgentFD: uintptr(pair[1]), lock.Fd()},
	})
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}

	process.Release()

	return conn, nil
}

// writeOrder writes the keeper's configuration file, which it reads at its start.
func (c Config) writeOrder(of *record) error {
	keepers, err := podgroup.MakeShimGroup(c.Cgroup)
	if err != nil {
		return err
	}

	return message.Write(c.workPath(of.ID, keeperOrder), keeper.Order{
		Launch:    of.Launch,
		StatePath: filepath.Join(c.statesDir(), of.ID),
		LogPath:   of.LogPath,
		Lease:     of.Lease,
		Cgroup:    keepers,
	})
}

// handOver records the process of a container, and waits until the keeper has started its program or has ended.
// The keeper's file is already locked, so a recorded process without a lock has lost its keeper.
func (c Config) handOver(started *record, launched *launcher, group *stats.Group, keeperConn *os.File) (err error) {
	if started.Process, err = launched.process.Identify(); err != nil {
		return err
	}

	started.Boot = lease.BootID()
	started.Layer = findLayer(launched.process.PID)

	if err := c.saveRecord(started); err != nil {
		return err
	}

	conn, err := launched.conn.File()
	if err != nil {
		return err
	}
	defer conn.Close()

	handover := keeper.Handover{PID: launched.process.PID, OOMFile: group.OOMFile()}

	// With cgroup version 1, the pod's cgroup does not count the OOM kills of its containers.
	if cgroup.IsUnified(cgroup.Root) {
		handover.PodOOMFile = stats.At(cgroup.Root, c.newDriver(started.IsSystemd).path(started.Pod)).OOMFile()
	}

	return handover.Send(keeperConn, conn.Fd(), launched.process.FD())
}
