package dev

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
)

// Run is the process that Up starts. It runs the server and the simulated nodes until ctx ends or the plan is removed.
// The plan is the file in which Up asks for a number of nodes.
func (s *Simulated) Run(ctx context.Context, logOutput io.Writer) error {
	lock, err := s.lock(ctx)
	if err != nil {
		return err
	}
	defer lock.Close()

	plan, err := readJSON[simulatedPlan](s.planFile())
	if err != nil {
		return err
	}

	log, err := daemon.LogConfig{}.New(s.cfg.Name, logOutput)
	if err != nil {
		return err
	}

	ctx, stop := context.WithCancel(ctx)
	defer stop()

	control, err := server.Open(ctx, server.Config{
		Name:     simulatedServer,
		Cluster:  s.cfg.Name,
		DataDir:  filepath.Join(s.dataDir(), simulatedServer),
		Listen:   "127.0.0.1:0",
		Gossip:   "127.0.0.1:0",
		InMemory: true,
		Registry: hollow.Registry{},
		Log:      log.Named(simulatedServer),
	})
	if err != nil {
		return err
	}

	runNodes := func(ctx context.Context) error { return s.runNodes(ctx, control, plan, log) }
	stopWithoutPlan := func(ctx context.Context) error {
		defer stop()

		for hasFile(s.planFile()) && ctx.Err() == nil {
			_ = wait.Sleep(ctx, pollInterval) // the loop checks ctx
		}

		return nil
	}

	return daemon.Run(ctx, control, daemon.Func(runNodes), daemon.Func(stopWithoutPlan))
}

// lock takes the lock of the process. Other commands hold it for a moment, to find out whether the process runs.
func (s *Simulated) lock(ctx context.Context) (*os.File, error) {
	for start := time.Now(); time.Since(start) < serverTimeout; {
		// The true asks for an exclusive lock.
		file, err := tryLock(s.lockFile(), true)
		if !errors.Is(err, errLocked) {
			return file, err
		}

		// If the process file exists, a running cluster holds the lock, so waiting is pointless.
		if hasFile(s.processFile()) || wait.Sleep(ctx, pollInterval) != nil {
			break
		}
	}

	return nil, fmt.Errorf("cluster %s is already running", s.cfg.Name)
}

// runNodes waits for the server, publishes its address, and runs the nodes.
func (s *Simulated) runNodes(ctx context.Context, control *server.Server, plan simulatedPlan, log hclog.Logger) error {
	select {
	case <-control.Ready():
	case <-ctx.Done():
		return nil
	}

	address, err := netip.ParseAddrPort(control.Addr())
	if err != nil {
		return err
	}

	process := simulatedProcess{PID: os.Getpid(), Address: address}
	if err := writeJSON(s.processFile(), process); err != nil {
		return err
	}

	token, err := s.getAccess(process).createJoinToken(ctx, api.TokenSpec{Role: api.RoleNode})
	if err != nil {
		return err
	}

	nodes := hollow.Group{
		Name:    simulatedGroup,
		Nodes:   plan.Nodes,
		Zones:   3,
		Server:  control.Addr(),
		Token:   token,
		Address: "127.0.0.1",
		CPU:     "8",
		Memory:  "16Gi",
		Pods:    250,
		GPUs:    plan.GPUs,
		Logs:    filepath.Join(s.dataDir(), "logs"),

		ImitatesWorkloads: true,
	}

	// The group and its nodes share one logger.
	return nodes.Run(ctx, log, log)
}
