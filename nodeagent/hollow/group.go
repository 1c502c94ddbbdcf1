package hollow

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"runtime"
	"strconv"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/errgroup"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/gossip"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// Group is a group of simulated nodes in one process. One gossip member represents all of them.
type Group struct {
	// Name is the prefix of the names of the nodes.
	Name  string
	Nodes int
	// Zones is how many values of the label zone the nodes share.
	Zones int
	// Server (host:port) and Token are where and how all nodes join.
	Server string
	Token  pki.JoinToken
	// RetryJoin calls join until it succeeds, or gives up. Nil: each node tries once.
	RetryJoin func(ctx context.Context, log hclog.Logger, join func(context.Context) error) error

	// Address and GossipPort are where the process gossips.
	Address    string
	GossipPort int

	// CPU, Memory, Pods and GPUs are what pods may reserve on each node.
	CPU    string
	Memory string
	Pods   int
	GPUs   int

	// Idle makes the nodes ignore their pods.
	Idle bool
	// ImitatesWorkloads makes containers do what their pod expects: jobs and init containers succeed, and others serve.
	ImitatesWorkloads bool
	// Logs is the directory of container logs. Empty: logs are not kept.
	Logs string
}

// Run joins all nodes and runs them until ctx ends. Nodes that have joined run while
// others are joining. nodeLog is the logger of the nodes themselves.
func (c *Group) Run(ctx context.Context, log, nodeLog hclog.Logger) error {
	startedAt := time.Now()

	// One node joins ahead of the others, because gossip needs the keys from its answer.
	first, err := c.join(ctx, 1, nodeLog)
	if err != nil {
		return err
	}

	member, meta := gossip.NewGroup(c.Name, c.Nodes)

	g, err := gossip.Open(gossip.Config{
		Name:  member,
		Meta:  meta,
		Bind:  net.JoinHostPort(c.Address, strconv.Itoa(c.GossipPort)),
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

	joins, joinCtx := errgroup.WithContext(ctx)
	joins.SetLimit(4 * runtime.NumCPU())

	for i := 2; i <= c.Nodes; i++ {
		joins.Go(func() error {
			m, err := c.join(joinCtx, i, nodeLog)
			if err == nil {
				all.Go(func() error { return m.Run(ctx) })
			}

			return err
		})
	}

	if err := joins.Wait(); err != nil {
		// An error in the group ends the nodes that run already.
		all.Go(func() error { return err })
	} else {
		log.Info("all nodes joined", "nodes", c.Nodes, "took", time.Since(startedAt).Round(time.Millisecond))
	}

	return all.Wait()
}

// join joins node i.
func (c *Group) join(ctx context.Context, i int, log hclog.Logger) (m *Member, err error) {
	name := gossip.GroupNodeName(c.Name, i)
	cfg := MemberConfig{
		Servers: []string{c.Server},
		Token:   c.Token,
		Seed:    pki.NewSeed(), // created here, because a repeated join must use the same one
		Labels:  map[string]string{"zone": fmt.Sprint("z", i%max(c.Zones, 1))},
		Node: Config{
			Name:    name,
			Has:     api.Resources{CPU: api.CPU(c.CPU), Memory: api.Memory(c.Memory), Pods: c.Pods},
			GPUs:    c.GPUs,
			Address: c.Address,
			Idle:    c.Idle,
			Log:     log.Named(name),

			ImitatesWorkloads: c.ImitatesWorkloads,
		},
	}
	if c.Logs != "" {
		cfg.Node.Logs = filepath.Join(c.Logs, name)
	}

	if c.RetryJoin == nil {
		return Join(ctx, cfg)
	}

	err = c.RetryJoin(ctx, log.With("node", name), func(ctx context.Context) error {
		m, err = Join(ctx, cfg)
		return err
	})

	return m, err
}
