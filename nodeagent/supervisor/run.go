//go:build linux

package supervisor

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/gossip"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/process"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/dns"
)

func newRunCommand() *cobra.Command {
	var s settings
	cmd := &cobra.Command{
		Use:   "run",
		Short: "Join the cluster, if necessary, and run the pods of this node",
		Long: `Run this machine as a node of a cluster. The first start joins the cluster with a token
from "clusterd token create --role node". Later starts only need the data directory.`,
		Example: `  nodeagent run --server 10.0.0.1:7443 --token-file /etc/clusterd/join-token
  CLUSTERD_JOIN_TOKEN=CJ1.… nodeagent run --server 10.0.0.1:7443 --name w1`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			log, err := s.Log.New("nodeagent", os.Stderr)
			if err != nil {
				return err
			}

			if err := s.complete(); err != nil {
				return err
			}

			if err := s.checkPrograms(); err != nil {
				return err
			}

			return s.supervise(cmd.Context(), log)
		},
	}
	s.register(cmd)

	return cmd
}

// supervise joins the cluster, and runs gossip and the child processes until ctx ends.
func (s *settings) supervise(ctx context.Context, log hclog.Logger) error {
	for _, dir := range []string{s.DataDir, s.RunDir} {
		if err := os.MkdirAll(dir, 0o711); err != nil {
			return err
		}
	}

	lock, err := s.lock()
	if err != nil {
		return err
	}
	defer lock.Close()

	m, err := s.join(ctx, log)
	if err != nil {
		return err
	}

	if err := waitForAddress(ctx, s.Address, time.Second, log); err != nil {
		return err
	}

	// Only after the join, so that a failed join does not change the machine.
	switch err := mounts.Isolate(s.RunDir); {
	case errors.Is(err, mounts.ErrInUse):
		log.Warn(
			"mounts not isolated, because pods that an earlier version started are running; until the next reboot, host mounts show the mounts of other pods",
			"run_dir",
			s.RunDir,
		)
	case err != nil:
		return err
	}

	bind := s.Address
	if s.PublicAddress != "" {
		bind = "0.0.0.0" // behind a NAT, packets to the public address arrive at another one
	}

	g, err := gossip.Open(gossip.Config{
		Name:      pki.ID{Role: pki.Node, Name: s.Name}.String(),
		Bind:      net.JoinHostPort(bind, strconv.Itoa(s.gossipPort)),
		Advertise: s.PublicAddress,
		Keys:      m.GossipKeys,
		Seeds:     s.seeds(ctx),
		Log:       log,
	})
	if err != nil {
		return err
	}

	s.Gossip = g.Addr()

	agentSettings, err := json.Marshal(s)
	if err != nil {
		return err
	}

	// The supervisor holds the sockets, so that queries of pods wait while the agent restarts.
	resolver, err := dns.Bind(resolverAddress)
	if err != nil {
		return err
	}
	defer resolver.Close()

	children := []*child{
		{name: "agent", args: []string{"agent"}, stdin: agentSettings, files: resolver.Files(), log: log},
	}
	if s.Socket == "" {
		args, err := s.containerd().Prepare()
		if err != nil {
			return err
		}

		children = append(children, &child{name: "containerd", args: args, log: log})
	}

	log.Info("node started", "name", s.Name, "address", s.Address, "subnet", m.Subnet, "version", daemon.Version())

	return s.runChildren(ctx, g, children, log)
}

// followKeys updates the gossip keys whenever the agent has written new ones to the
// membership file, until ctx ends.
func (s *settings) followKeys(ctx context.Context, g *gossip.Gossip, log hclog.Logger) {
	var last time.Time
	for t := time.NewTicker(time.Second); ; {
		if st, err := os.Stat(s.membershipFile()); err == nil && !st.ModTime().Equal(last) {
			m, err := s.loadMembership()
			if err == nil {
				err = g.SetKeys(m.GossipKeys)
			}

			if err != nil {
				log.Warn("gossip keys not updated", "error", err)
			}

			last = st.ModTime()
		}

		select {
		case <-ctx.Done():
			t.Stop()
			return
		case <-t.C:
		}
	}
}

// runChildren runs the children, and gossip for as long as they run. Gossip ends last, so
// that other members do not consider the node dead while its pods are running.
func (s *settings) runChildren(ctx context.Context, g *gossip.Gossip, children []*child, log hclog.Logger) error {
	gossipCtx, stopGossip := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	wg.Go(func() { g.Run(gossipCtx) })
	wg.Go(func() { s.followKeys(gossipCtx, g, log) })
	ctx, stop := context.WithCancelCause(ctx)
	leave := make(chan os.Signal, 1)
	signal.Notify(leave, syscall.SIGUSR1) // nodeagent leave
	defer signal.Stop(leave)
	wg.Go(func() {
		select {
		case <-leave:
			stop(errLeave)
		case <-gossipCtx.Done():
		}
	})

	runners := make([]daemon.Runner, len(children))
	for i, c := range children {
		runners[i] = c
	}

	err := daemon.Run(ctx, runners...)
	leaving := errors.Is(err, errLeave)
	if leaving {
		err = nil
	}

	if leaving || s.leave {
		log.Info("leaving the cluster")

		if err := g.Leave(4 * time.Second); err != nil {
			log.Warn("not all gossip members were notified", "error", err)
		}

		if err := errors.Join(s.waitUntilLeft(), s.recordLeft()); err != nil {
			log.Warn("the cluster has not confirmed yet that the node has left", "error", err)
		}

		if err := process.Remove(edgeDirs(s)); err != nil {
			log.Warn("certificates of routes not deleted", "error", err)
		}
	}

	// At shutdown, systemd would signal the edge only after the network is gone. Its clients would
	// hang, and it would wait for them.
	if s.isStopRequested() {
		process.Stop(edgeDirs(s))
	}

	stop(nil)
	stopGossip()
	wg.Wait()

	return err
}

// leftTimeout is how long a leaving node waits until the cluster confirms that. Then the
// node may be deleted.
const leftTimeout = 5 * time.Second

// waitUntilLeft waits until the cluster reports that the node has left.
func (s *settings) waitUntilLeft() error {
	ctx, cancel := context.WithTimeout(context.Background(), leftTimeout)
	defer cancel()

	c, m, err := s.newClient()
	if err != nil {
		return err
	}
	defer c.Close()

	for {
		n, err := client.Of(c, api.Nodes).Get(ctx, "", m.Name)
		if api.Is(err, api.NotFound) || api.Is(err, api.Unauthenticated) ||
			err == nil && n.Status.Health.Verdict == api.VerdictLeft {
			return nil
		}

		select {
		case <-ctx.Done():
			return cmp.Or(err, ctx.Err())
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// newClient returns a client with the node's current servers and identity. The agent
// updates both.
func (s *settings) newClient() (*client.Client, membership, error) {
	id, err := pki.LoadIdentity(s.identityDir())
	if err != nil {
		return nil, membership{}, err
	}

	m, err := s.loadMembership()
	if err != nil {
		return nil, m, err
	}

	c, err := client.New(client.Config{
		Addresses: agent.URLs(m.Servers),
		TLS:       id.ClientTLS(),
		UserAgent: daemon.UserAgent("nodeagent"),
	})

	return c, m, err
}

// errLeave ends the supervisor because of nodeagent leave.
var errLeave = errors.New("leaving")

// seeds returns a function that returns the gossip addresses of the servers.
func (s *settings) seeds(ctx context.Context) func() []string {
	return func() []string {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()

		c, _, err := s.newClient()
		if err != nil {
			return nil
		}
		defer c.Close()

		return agent.Seeds(ctx, c)
	}
}

// hasLeft is the second line of the lock file, after the process ID, once the cluster has
// confirmed that the node has left.
const hasLeft = "left"

func (s *settings) recordLeft() error {
	return os.WriteFile(s.lockFile(), fmt.Appendf(nil, "%d\n%s\n", os.Getpid(), hasLeft), 0o600)
}

func (s *settings) lockFile() string { return filepath.Join(s.RunDir, "nodeagent.pid") }

// lock makes sure that this is the only supervisor of the node, and writes its process ID
// for "nodeagent leave". The kernel releases the lock when the process ends.
func (s *settings) lock() (*os.File, error) {
	f, err := os.OpenFile(s.lockFile(), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}

	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		f.Close()

		return nil, fmt.Errorf("another nodeagent is running with --run-dir %s: stop it, or use another directory",
			s.RunDir)
	}

	if err := errors.Join(f.Truncate(0), writePID(f)); err != nil {
		f.Close()
		return nil, err
	}

	return f, nil
}

// findSupervisor returns the process ID of the supervisor that holds the lock.
func (s *settings) findSupervisor() (pid int, err error) {
	f, err := os.Open(s.lockFile())
	if err != nil {
		return 0, err
	}
	defer f.Close()

	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB); !errors.Is(err, syscall.EWOULDBLOCK) {
		return 0, cmp.Or(err, errors.New(s.lockFile()+" is not locked"))
	}

	if _, err := fmt.Fscan(f, &pid); err != nil || pid <= 1 {
		return 0, fmt.Errorf("%s has no process ID", s.lockFile())
	}

	return pid, nil
}

// endTimeout is how long a nodeagent may take to end after it was asked to leave.
const endTimeout = time.Minute

// waitForEnd waits until no supervisor holds the lock.
func (s *settings) waitForEnd(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, endTimeout)
	defer cancel()

	f, err := os.Open(s.lockFile())
	if err != nil {
		return err
	}
	defer f.Close()

	for {
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if !errors.Is(err, syscall.EWOULDBLOCK) {
			return err
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(100 * time.Millisecond):
		}
	}
}

func writePID(f *os.File) error {
	_, err := f.WriteAt([]byte(strconv.Itoa(os.Getpid())+"\n"), 0)
	return err
}

func newLeaveCommand() *cobra.Command {
	var s settings
	cmd := &cobra.Command{
		Use:   "leave",
		Short: "Stop this machine's nodeagent and leave the cluster, so that its pods are replaced immediately",
		Long: `Stop this machine's nodeagent and leave the cluster, so that its pods are replaced immediately.

The command waits until nodeagent has ended, and reports whether the cluster has confirmed it.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			pid, err := s.findSupervisor()
			if err == nil {
				err = syscall.Kill(pid, syscall.SIGUSR1)
			}

			if err != nil {
				return fmt.Errorf("no nodeagent is running with --run-dir %s: %w", s.RunDir, err)
			}

			if err := s.waitForEnd(cmd.Context()); err != nil {
				return fmt.Errorf("nodeagent has not ended yet: %w", err)
			}

			result := "nodeagent has ended, but the cluster has not confirmed yet that it left: check with clusterd get nodes"
			if b, err := os.ReadFile(s.lockFile()); err == nil && slices.Contains(strings.Fields(string(b)), hasLeft) {
				result = "nodeagent has left the cluster"
			}

			fmt.Fprintln(cmd.OutOrStdout(), result)

			return nil
		},
	}
	cmd.Flags().StringVar(&s.RunDir, "run-dir", defaultRun, "run directory of the nodeagent")

	return cmd
}
