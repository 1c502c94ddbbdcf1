package hollow

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
)

// MemberConfig configures how a simulated node joins a cluster.
type MemberConfig struct {
	Servers []string // host:port; the node joins at the first one
	Token   pki.JoinToken
	Seed    pki.Seed // the same if the join is repeated; empty: a new one
	Labels  map[string]string
	Node    Config // without the fields that result from the join
}

// Member is a simulated node that has joined a cluster and has its own certificate. It
// does everything that nodeagent does on a machine, except gossip.
type Member struct {
	*Node
	GossipKeys [][]byte

	log    hclog.Logger
	id     *pki.Identity
	client *client.Client
	leader *client.Client

	mu      sync.Mutex
	servers []string // host:port
}

// Join makes a node a member of the cluster. Run starts it.
func Join(ctx context.Context, cfg MemberConfig) (*Member, error) {
	n := cfg.Node

	res, err := pki.Join(ctx, cfg.Servers[0], cfg.Token, pki.JoinRequest{
		Name:    n.Name,
		Address: "127.0.0.1",
		Boot:    "hollow", // its identity is in memory, so it cannot be copied
		Seed:    cfg.Seed,
		Labels:  cfg.Labels,
		Program: daemon.UserAgent("nodeagent"),
	})
	if err != nil {
		return nil, err
	}

	if n.Subnet, err = netip.ParsePrefix(res.Node.Subnet); err != nil {
		return nil, fmt.Errorf("subnet of node %s: %w", n.Name, err)
	}

	if n.Log == nil {
		n.Log = hclog.NewNullLogger()
	}

	m := &Member{GossipKeys: res.GossipKeys, servers: cfg.Servers, log: n.Log, id: res.Identity}
	urls := agent.URLs(cfg.Servers)

	m.client, err = client.New(client.Config{
		Addresses: urls,
		TLS:       m.id.ClientTLS(),
		UserAgent: daemon.UserAgent("nodeagent"),
	})
	if err != nil {
		return nil, err
	}

	// A client that looks for the leader sends all its requests there, so it is a separate one.
	if m.leader, err = m.client.WithAddresses(urls); err != nil {
		return nil, err
	}

	n.Client = m.client
	n.Leader = m.leader
	n.Servers = cfg.Servers
	n.TLS = m.id.ClientTLS()
	n.ServersChanged = m.setServers
	m.Node = New(n)
	m.Identity = m.id

	return m, nil
}

func (m *Member) setServers(all []*api.Server) {
	addrs := agent.Addresses(all)

	m.mu.Lock()
	m.servers = addrs
	m.mu.Unlock()

	err := errors.Join(
		m.client.SetAddresses(agent.URLs(addrs)),
		m.leader.SetAddresses(agent.URLs(addrs)),
	)
	if err != nil {
		m.log.Warn("list of servers not updated", "servers", addrs, "error", err)
	}
}

// Client returns a client with the node's certificate.
func (m *Member) Client() *client.Client { return m.client }

// Close closes the node's connections. The node must not be running.
// The client for the leader shares the connections of m.client, so it needs no Close of its own.
func (m *Member) Close() { m.client.Close() }

// Run runs the node until ctx ends. Its containers keep running after that.
func (m *Member) Run(ctx context.Context) error {
	return daemon.Run(ctx, m.Node, daemon.Func(m.keepCertificateRenewed))
}

// keepCertificateRenewed renews the node's certificate before it expires. If another machine has joined with
// its name, the cluster refuses that. The refusal is only logged, so that the other nodes of the process keep running.
func (m *Member) keepCertificateRenewed(ctx context.Context) error {
	refusal := m.id.KeepRenewed(ctx, m.renewCertificate, func(err error) {
		m.log.Warn("certificate not renewed", "error", err)
	})
	if refusal != nil {
		m.log.Error("the cluster has refused this machine", "error", refusal)
	}

	return nil
}

// renewCertificate gets a new certificate from any server.
func (m *Member) renewCertificate(ctx context.Context) error {
	m.mu.Lock()
	servers := m.servers
	m.mu.Unlock()

	_, err := pki.RenewAtAny(ctx, servers, daemon.UserAgent("nodeagent"), m.id)

	return err
}

// seedsTimeout limits the request for the gossip addresses of the servers.
const seedsTimeout = time.Second

// Seeds returns the gossip addresses of the servers.
func (m *Member) Seeds(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, seedsTimeout)
	defer cancel()

	return agent.Seeds(ctx, m.client)
}
