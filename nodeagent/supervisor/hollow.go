//go:build linux

package supervisor

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"strconv"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/gossip"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	from "github.com/clusterd/terraform-provider-clusterd/internal/settings"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
)

// nodeGroup configures a group of simulated nodes.
type nodeGroup struct {
	settings
	nodes   int
	zones   int
	pods    int
	proxied bool
	idle    bool
}

func newHollowCommand() *cobra.Command {
	var c nodeGroup
	cmd := &cobra.Command{
		Use:   "hollow",
		Short: "Simulate many nodes, for scale tests and to try out a cluster",
		Long: `Simulate many nodes in one process. Each runs the real agent with its own certificate,
connections and pods, but its containers are simulated. They run forever, except for
images with special names, such as exit-1-after-5s. One gossip member represents all
nodes. They are called <name>-1, <name>-2, … and end with the process.`,
		Example: `  nodeagent hollow --nodes 1000 --server 10.0.0.1:7443 --token-file join-token`,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			log, err := c.Log.New("hollow", os.Stderr)
			if err != nil {
				return err
			}

			each := c.Log
			if each.Level == "info" { // too much output for many nodes
				each.Level = "warn"
			}

			nodes, err := each.New("hollow", os.Stderr)
			if err != nil {
				return err
			}

			if c.server == "" {
				return errors.New("--server is required: the address (host:port) of a server of the cluster")
			}

			if c.nodes < 1 || c.nodes > gossip.MaxGroupNodes {
				return fmt.Errorf("--nodes must be between 1 and %[2]d, got %[1]d", c.nodes, gossip.MaxGroupNodes)
			}

			return c.run(cmd.Context(), log, nodes)
		},
	}
	f := cmd.Flags()
	f.IntVar(&c.nodes, "nodes", 10, "number of nodes")
	f.StringVar(&c.Name, "name", "hollow", "prefix of the nodes' names")
	f.StringVar(&c.server, "server", "", "host:port of a server, to join its cluster")
	f.StringVar(&c.token, "token", "",
		"join token; better in a file or in CLUSTERD_JOIN_TOKEN, where no process list shows it")
	f.StringVar(&c.tokenFile, "token-file", "", "file with the join token, which must be valid for all nodes")
	f.StringVar(&c.Address, "address", "127.0.0.1", "address of this process, for gossip")
	f.IntVar(&c.gossipPort, "gossip-port", 0, "UDP and TCP port for gossip; 0 selects a free one")
	f.IntVar(&c.zones, "zones", 3, "number of zones: the nodes get the labels zone=z0, zone=z1, …")
	f.StringVar(&c.CPU, "allocatable-cpu", "8", "CPU that pods may reserve on each node")
	f.StringVar(&c.Memory, "allocatable-memory", "16Gi", "memory that pods may reserve on each node")
	f.IntVar(&c.pods, "allocatable-pods", 250, "maximum number of pods on each node")
	f.BoolVar(&c.proxied, "proxy", true, "follow all endpoints on each node, like a machine's service proxy does")
	f.BoolVar(&c.idle, "idle", false, "do not run the pods of the nodes, to measure the control plane alone")
	c.Log.Register(f)
	from.Attach(cmd, "token")

	return cmd
}

// maxParallelJoins limits how many nodes join at the same time.
func maxParallelJoins() int { return 4 * runtime.NumCPU() }

// run joins all nodes and runs them until ctx ends. Nodes that have joined run while
// others are joining. nodeLog is the logger of the nodes themselves.
func (c *nodeGroup) run(ctx context.Context, log, nodeLog hclog.Logger) error {
	token, err := c.joinToken()
	if err != nil {
		return err
	}

	startedAt := time.Now()

	first, err := c.join(ctx, token, 1, nodeLog)
	if err != nil {
		return err
	}

	member, meta := gossip.NewGroup(c.Name, c.nodes)

	g, err := gossip.Open(gossip.Config{
		Name:  member,
		Meta:  meta,
		Bind:  net.JoinHostPort(c.Address, strconv.Itoa(c.gossipPort)),
		Keys:  first.GossipKeys,
		Seeds: func() []string { return first.Seeds(ctx) },
		Log:   log,
	})
	if err != nil {
		return err
	}

	all, ctx := errgroup.WithContext(ctx)
	all.Go(func() error { return daemon.Run(ctx, g) })
	all.Go(func() error { return first.Run(ctx) })
	joins, jctx := errgroup.WithContext(ctx)
	joins.SetLimit(maxParallelJoins())

	for i := 2; i <= c.nodes; i++ {
		joins.Go(func() error {
			m, err := c.join(jctx, token, i, nodeLog)
			if err == nil {
				all.Go(func() error { return m.Run(ctx) })
			}

			return err
		})
	}

	if err := joins.Wait(); err != nil {
		all.Go(func() error { return err })
	} else {
		log.Info("all nodes joined", "nodes", c.nodes, "took", time.Since(startedAt).Round(time.Millisecond))
	}

	return all.Wait()
}

// join joins one node. A name that was in use a moment ago is retried, because it becomes
// free soon.
func (c *nodeGroup) join(
	ctx context.Context, token pki.JoinToken, i int, log hclog.Logger,
) (m *hollow.Member, err error) {
	name := gossip.GroupNodeName(c.Name, i)
	conf := hollow.MemberConfig{
		Servers: []string{c.server},
		Token:   token,
		Proxied: c.proxied,
		Labels:  map[string]string{"zone": fmt.Sprint("z", i%max(c.zones, 1))},
		Node: hollow.Config{
			Name: name,
			Has:  api.Resources{CPU: api.CPU(c.CPU), Memory: api.Memory(c.Memory), Pods: c.pods},
			Idle: c.idle,
			Log:  log.Named(name),
		},
	}
	err = retryJoin(ctx, log.With("node", name), func(ctx context.Context) error {
		m, err = hollow.Join(ctx, conf)
		return err
	})

	return m, err
}
