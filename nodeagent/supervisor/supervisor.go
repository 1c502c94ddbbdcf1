//go:build linux

// Package supervisor is the process of "nodeagent run". It joins the cluster, takes part in
// gossip, and keeps its child processes running: the agent with the subsystems of package node, and
// containerd unless the node uses that of the machine. It also ends a node: Leave, StopPods and Clean.
//
// Invariants:
//   - A child that exits is restarted. Children die with the supervisor, but
//     containers and the edge keep running without any of them.
//   - The container runtime does not change while pods run.
//   - Only the supervisor gossips, so other nodes can distinguish a crashed agent
//     from a dead machine.
//   - A machine that the cluster has refused runs nothing until it joins again: with a new token, or with that of
//     the pool that has removed its node.
//   - The supervisor holds the resolver's sockets, so DNS queries of pods are queued
//     and not lost while the agent restarts.
//   - The supervisor stores the log of all these processes, so it has the last lines of one that crashes.
package supervisor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"sync"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/diagnostics"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/gossip"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/process"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/membership"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/shutdown"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// Config has the settings of a node, and those that only its supervisor needs.
type Config struct {
	node.Config

	Join JoinConfig
	// NamePrefix is the start of a random name, for a node without Name.
	NamePrefix string
	// GossipPort is the UDP and TCP port for gossip.
	GossipPort int
	// LeaveOnExit makes the node leave the cluster when the supervisor is stopped.
	LeaveOnExit bool
}

// Supervisor runs a node. Use New.
type Supervisor struct {
	cfg  Config
	log  hclog.Logger
	lock lockFile

	output          *outputPipe // of the children; nil before Run
	hasFixedAddress bool        // cfg.Address is a setting, and was not detected
}

// New returns the supervisor of a node. The paths in cfg must be absolute. Without an address,
// the node uses the one with which it joined, or follows the machine to another one.
func New(cfg Config, log hclog.Logger) *Supervisor {
	return &Supervisor{cfg: cfg, log: log, lock: lockFileIn(cfg.RunDir), hasFixedAddress: cfg.Address != ""}
}

// Run joins the cluster, and runs gossip and the child processes until ctx ends.
func (s *Supervisor) Run(ctx context.Context) error {
	// Containers in user namespaces are not root on the node. The mode lets them traverse these directories.
	for _, dir := range []string{s.cfg.DataDir, s.cfg.RunDir} {
		if err := os.MkdirAll(dir, 0o711); err != nil {
			return fmt.Errorf("create the directories of the node: %w", err)
		}
	}

	// chooseRuntime refuses another runtime while pods run, and systemd then repeats the start. It comes before the
	// lock, so that these attempts do not keep StopPods from taking the lock.
	if err := s.chooseRuntime(); err != nil {
		return err
	}

	lock, err := s.lock.acquire()
	if err != nil {
		return err
	}
	defer lock.Close()

	if err := statefile.Write(s.runtimeFile(), s.cfg.Runtime); err != nil {
		return fmt.Errorf("record the runtime: %w", err)
	}

	recorder := diagnostics.NewRecorder(diagnostics.LogPath(s.cfg.DataDir), os.Stderr)
	err = s.runRecorded(ctx, recorder)
	recorder.Close(err)

	return err
}

// runRecorded runs the node, and sends the log of all its processes to the recorder.
func (s *Supervisor) runRecorded(ctx context.Context, recorder *diagnostics.Recorder) (err error) {
	s.log, err = s.cfg.Log.New(s.log.Name(), recorder)
	if err != nil {
		return err
	}

	if err := recorder.RecordCrashes(); err != nil {
		s.log.Warn("crashes are not recorded", "error", err)
	}

	s.output, err = openOutputPipe(filepath.Join(s.cfg.RunDir, "log.pipe"), recorder)
	if err != nil {
		return err
	}
	defer s.output.close()

	return s.runNode(ctx)
}

// runNode joins the cluster, and runs gossip and the child processes.
func (s *Supervisor) runNode(ctx context.Context) error {
	if err := s.saveConfiguredServers(); err != nil {
		return err
	}

	member, err := s.join(ctx)
	if err != nil {
		return err
	}

	for {
		err := s.runAtAddress(ctx, member)
		if errors.Is(err, errRefused) && member.Pool != "" {
			if member, err = s.join(ctx); err == nil {
				continue
			}
		}

		address, hasChanged := errors.AsType[addressChange](err)
		if !hasChanged {
			return err
		}

		s.log.Info("address of the node changed", "from", s.cfg.Address, "address", string(address))
		s.cfg.Address = string(address)

		if member, err = membership.Load(s.cfg.DataDir); err != nil { // for the current gossip keys
			return err
		}
	}
}

// runAtAddress runs gossip and the child processes until ctx ends, or until an addressChange.
func (s *Supervisor) runAtAddress(ctx context.Context, member membership.Membership) error {
	if err := s.awaitAddress(ctx); err != nil {
		return err
	}

	// Only after the join, so that a failed join does not change the machine.
	if err := s.isolateMounts(); err != nil {
		return err
	}

	g, err := s.openGossip(ctx, member.GossipKeys)
	if err != nil {
		return fmt.Errorf("start gossip: %w", err)
	}

	s.cfg.Gossip = g.Addr()

	// The supervisor holds the sockets, so that queries of pods wait while the agent restarts.
	resolver, err := bindResolver(ctx, node.ResolverAddress)
	if err != nil {
		return err
	}
	defer resolver.Close()

	children, err := s.newChildren(resolver.Files())
	if err != nil {
		return err
	}

	s.log.Info("node started",
		"name", s.cfg.Name,
		"address", s.cfg.Address,
		"subnet", member.Subnet,
		"runtime", s.cfg.Runtime.String(),
		"version", daemon.Version())

	return s.runChildren(ctx, g, children, daemon.Func(s.followAddress))
}

// isolateMounts hides the mounts of pods from the host mounts of other pods. That is impossible
// while pods run and another program has changed the propagation of the run directory. The
// pods matter more then.
func (s *Supervisor) isolateMounts() error {
	err := mounts.Isolate(s.cfg.RunDir)
	if !errors.Is(err, mounts.ErrInUse) {
		return err
	}

	s.log.Warn("mounts not isolated, because the run directory is in use; "+
		"until the next reboot, host mounts show the mounts of other pods", "run_dir", s.cfg.RunDir)

	return nil
}

// newChildren returns the agent, which inherits the sockets of the resolver, and containerd
// unless the node uses that of the machine.
func (s *Supervisor) newChildren(resolverSockets []*os.File) (daemon.Runner, error) {
	settings, err := json.Marshal(s.cfg.Config)
	if err != nil {
		return nil, fmt.Errorf("encode the settings of the agent: %w", err)
	}

	agent := &child{
		name:   "agent",
		args:   []string{"agent"},
		stdin:  settings,
		output: s.output.writer,
		files:  resolverSockets,
		log:    s.log,
	}
	if s.cfg.Runtime.Kind.UsesInstalledContainerd() {
		return agent, nil
	}

	args, err := s.cfg.ContainerdDirs().Prepare()
	if err != nil {
		return nil, fmt.Errorf("prepare containerd: %w", err)
	}

	containerd := &child{
		name:       "containerd",
		args:       args,
		output:     s.output.writer,
		log:        s.log,
		findDamage: s.cfg.ContainerdDirs().FindDamage,
	}

	// A stopping agent needs containerd to end the commands of its checks.
	return daemon.WithDependency(agent, containerd), nil
}

// runChildren runs the children, and gossip for as long as they run. Gossip ends last, so
// that other members do not consider the node dead while its pods are running.
func (s *Supervisor) runChildren(ctx context.Context, g *gossip.Gossip, children ...daemon.Runner) error {
	var background sync.WaitGroup
	defer background.Wait()

	gossipCtx, stopGossip := context.WithCancel(context.WithoutCancel(ctx))
	defer stopGossip()

	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	background.Go(func() { s.runGossip(gossipCtx, g) })
	background.Go(func() { s.followMembership(gossipCtx, g, stop) })

	leave := make(chan os.Signal, 1)
	signal.Notify(leave, leaveSignal)
	defer signal.Stop(leave)

	background.Go(func() {
		select {
		case <-leave:
			stop(errLeave)
		case <-gossipCtx.Done():
		}
	})

	// err says why the children stopped, such as errRefused from followMembership, errLeave from the signal, or an
	// addressChange from followAddress.
	err := daemon.Run(ctx, children...)

	// Another machine is the node now. This one must not announce that it leaves, because the other members of gossip
	// would conclude that the node has left.
	if errors.Is(err, errRefused) {
		s.withdraw()
		return err
	}

	// The node starts again at once with the new address, so it must not leave, even with LeaveOnExit.
	if _, hasChanged := errors.AsType[addressChange](err); hasChanged {
		return err
	}

	mustLeave := errors.Is(err, errLeave)
	if mustLeave {
		err = nil
	}

	if mustLeave || s.cfg.LeaveOnExit {
		s.leave(gossipCtx, g)
	}

	// At shutdown, systemd would signal the edge only after the network is gone. Its clients would
	// hang, and it would wait for them.
	if shutdown.IsRequested(s.cfg.RunDir) {
		process.Stop(s.cfg.EdgeDirs())
	}

	return err
}
