//go:build linux

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/signal"
	"runtime"

	"github.com/containerd/containerd/v2/cmd/containerd-shim-runc-v2/task"
	"github.com/containerd/containerd/v2/pkg/namespaces"
	"github.com/containerd/containerd/v2/pkg/shim"
	"github.com/containerd/containerd/v2/pkg/shutdown"
	"github.com/containerd/containerd/v2/pkg/sys/reaper"
	"github.com/containerd/log"
	"github.com/containerd/ttrpc"
	"golang.org/x/sys/unix"
)

// serveCommand is the first argument of the process that stays with a pod.
const serveCommand = "serve"

// socketFD is the file descriptor of the socket, which startServer passes to that process.
const socketFD = 3

// serve answers containerd's requests for the containers of a pod, until containerd or a signal ends the shim.
// It replaces the server of shim.RunShim, which collects garbage without need: see collectGarbage.
func serve(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet(serveCommand, flag.ExitOnError)
	namespace := flags.String("namespace", "", "namespace of the containers in containerd")
	address := flags.String("ttrpc-address", "", "socket of containerd for events")
	isDebug := flags.Bool("debug", false, "log debug messages")
	flags.String("id", "", "ID of the first container, which identifies the shim in a list of processes")

	_ = flags.Parse(args) // exits after an error
	_ = log.SetFormat(log.TextFormat)

	if *isDebug {
		_ = log.SetLevel(log.DebugLevel)
	}

	// Without a handler of SIGPIPE, a log message would end the shim while containerd does not run.
	signals := make(chan os.Signal, 32)
	signal.Notify(signals, unix.SIGCHLD, unix.SIGPIPE, unix.SIGTERM, unix.SIGINT, unix.SIGUSR1)

	if err := reaper.SetSubreaper(1); err != nil {
		return fmt.Errorf("become the parent of containers: %w", err)
	}

	listener, err := inheritListener()
	if err != nil {
		return fmt.Errorf("use the socket of the command start: %w", err)
	}

	ctx, stopper := shutdown.WithShutdown(namespaces.WithNamespace(ctx, *namespace))
	stopper.RegisterCallback(newSocketRemover(listener.Addr().String()))

	server, err := newServer(ctx, *address, stopper)
	if err != nil {
		return fmt.Errorf("create the task service: %w", err)
	}

	failed := make(chan error, 1)

	go func() { failed <- server.Serve(ctx, listener) }()
	go collectGarbage(ctx)

	for {
		select {
		case received := <-signals:
			handleSignal(received, stopper)
		case err := <-failed:
			return fmt.Errorf("accept connections: %w", err)
		case <-stopper.Done():
			if err := stopper.Err(); !errors.Is(err, shutdown.ErrShutdown) {
				return fmt.Errorf("shut down: %w", err)
			}

			return nil
		}
	}
}

// inheritListener closes socketFD, so that runc does not inherit it.
func inheritListener() (net.Listener, error) {
	socket := os.NewFile(socketFD, "socket")
	defer socket.Close()

	return net.FileListener(socket)
}

// newServer returns a server of the task service, which sends its events to the address.
func newServer(ctx context.Context, address string, stopper shutdown.Service) (*ttrpc.Server, error) {
	publisher, err := shim.NewPublisher(address)
	if err != nil {
		return nil, err
	}

	containers := &containers{byID: map[string]*container{}}

	inner, err := task.NewTaskService(ctx, recordingPublisher{publisher, containers}, stopper)
	if err != nil {
		return nil, err
	}

	server, err := ttrpc.NewServer(ttrpc.WithServerHandshaker(ttrpc.UnixSocketRequireSameUser()))
	if err != nil {
		return nil, err
	}

	registerTaskService(server, &service{TTRPCTaskService: inner, containers: containers})

	return server, nil
}

// handleSignal treats a signal like containerd's own shim does.
func handleSignal(received os.Signal, stopper shutdown.Service) {
	switch received {
	case unix.SIGCHLD:
		if err := reaper.Reap(); err != nil {
			log.L.WithError(err).Error("exit status not collected")
		}
	case unix.SIGTERM, unix.SIGINT:
		stopper.Shutdown()
	case unix.SIGUSR1:
		go logStacks() // the log may block
	}
}

func logStacks() {
	buffer := make([]byte, 1<<20)
	size := runtime.Stack(buffer, true)

	log.L.WithField("stacks", string(buffer[:size])).Info("stacks of all goroutines")
}

// newSocketRemover returns a function that removes the socket of this shim. If the pod's next shim has replaced
// the socket, it stays.
func newSocketRemover(path string) func(context.Context) error {
	own, _ := os.Stat(path) // nil after an error, which is the same as no other file

	return func(context.Context) error {
		if current, err := os.Stat(path); err != nil || !os.SameFile(current, own) {
			return nil
		}

		return os.Remove(path)
	}
}
