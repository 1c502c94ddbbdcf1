//go:build linux

package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"

	bootapi "github.com/containerd/containerd/api/runtime/bootstrap/v1"
	taskapi "github.com/containerd/containerd/api/runtime/task/v3"
	"github.com/containerd/containerd/v2/pkg/protobuf/proto"
	"github.com/containerd/ttrpc"
)

// containerd has two protocols for shims, and its library speaks only the newer one.
//
//	             parameters of "start"   its result   task service
//	before 2.3   flags                   address      version 2
//	since 2.3    protobuf                protobuf     version 3
//
// A shim serves both versions, because containerd may be upgraded or downgraded while it runs.

// startCommand is the last argument when containerd asks for the shim of a container.
const startCommand = "start"

// addressFile has the address of the shim in a bundle. containerd 1 reads it after its own restart.
const addressFile = "address"

// runStart runs the command "start", and answers in the protocol of its caller.
func runStart(ctx context.Context, args []string, in io.Reader, out io.Writer) error {
	params, isLegacy, err := readParams(args, in)
	if err != nil {
		return err
	}

	address, err := findOrStartServer(ctx, params)
	if err != nil {
		return err
	}

	answer := []byte(address)
	if err := os.WriteFile(addressFile, answer, 0o600); err != nil {
		return err
	}

	if !isLegacy {
		answer, err = proto.Marshal(&bootapi.BootstrapResult{Version: 3, Protocol: "ttrpc", Address: address})
		if err != nil {
			return err
		}
	}

	_, err = out.Write(answer)

	return err
}

// readParams returns the parameters of "start". The input of an older containerd has the options of the runtime,
// which may look like parameters. So the input counts only if it fits the flags.
func readParams(args []string, in io.Reader) (params *bootapi.BootstrapParams, isLegacy bool, err error) {
	legacy := &bootapi.BootstrapParams{
		ContainerdTtrpcAddress: os.Getenv("TTRPC_ADDRESS"),
		LogLevel:               bootapi.LogLevel_LOG_LEVEL_INFO,
	}

	flags := flag.NewFlagSet(startCommand, flag.ContinueOnError)
	flags.StringVar(&legacy.InstanceID, "id", "", "ID of the container")
	flags.StringVar(&legacy.Namespace, "namespace", "", "namespace of the container in containerd")
	flags.StringVar(&legacy.ContainerdGrpcAddress, "address", "", "socket of containerd")
	flags.String("publish-binary", "", "not used") // containerd passes it, and Parse fails for an unknown flag
	isDebug := flags.Bool("debug", false, "log debug messages")

	if err := flags.Parse(args); err != nil {
		return nil, false, err
	}

	input, err := io.ReadAll(in)
	if err != nil {
		return nil, false, fmt.Errorf("read the parameters: %w", err)
	}

	params = &bootapi.BootstrapParams{}

	err = proto.Unmarshal(input, params)
	fitsFlags := params.InstanceID == legacy.InstanceID && params.Namespace == legacy.Namespace
	hasFlags := legacy.InstanceID != "" // containerd has deprecated them

	if err == nil && (fitsFlags || !hasFlags) {
		return params, false, nil
	}

	if *isDebug {
		legacy.LogLevel = bootapi.LogLevel_LOG_LEVEL_DEBUG
	}

	return legacy, true, nil
}

// registerTaskService serves both versions of the task service. Their messages are the same on the wire, so
// the shim does not link the types of version 2.
func registerTaskService(server *ttrpc.Server, s taskapi.TTRPCTaskService) {
	taskapi.RegisterTTRPCTaskService(server, s)

	server.RegisterService("containerd.task.v2.Task", &ttrpc.ServiceDesc{Methods: map[string]ttrpc.Method{
		"Checkpoint": newMethod(s.Checkpoint),
		"CloseIO":    newMethod(s.CloseIO),
		"Connect":    newMethod(s.Connect),
		"Create":     newMethod(s.Create),
		"Delete":     newMethod(s.Delete),
		"Exec":       newMethod(s.Exec),
		"Kill":       newMethod(s.Kill),
		"Pause":      newMethod(s.Pause),
		"Pids":       newMethod(s.Pids),
		"ResizePty":  newMethod(s.ResizePty),
		"Resume":     newMethod(s.Resume),
		"Shutdown":   newMethod(s.Shutdown),
		"Start":      newMethod(s.Start),
		"State":      newMethod(s.State),
		"Stats":      newMethod(s.Stats),
		"Update":     newMethod(s.Update),
		"Wait":       newMethod(s.Wait),
	}})
}

func newMethod[Request, Response any](call func(context.Context, *Request) (*Response, error)) ttrpc.Method {
	return func(ctx context.Context, decode func(any) error) (any, error) {
		request := new(Request)
		if err := decode(request); err != nil {
			return nil, err
		}

		return call(ctx, request)
	}
}
