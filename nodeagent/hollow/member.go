package hollow

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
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
	// Proxied makes the node follow all endpoints and acknowledge them to the servers,
	// like the service proxy of a machine does. Pods that stop wait for that.
	Proxied bool
	Node    Config // without the fields that result from the join
}

// Member is a simulated node that has joined a cluster and has its own certificate. It
// does everything that nodeagent does on a machine, except gossip.
type Member struct {
	*Node
	GossipKeys [][]byte

	name    string
	proxied bool
	log     hclog.Logger
	id      *pki.Identity
	client  *client.Client
	leader  *client.Client

	mu      sync.Mutex
	reports map[string]*client.Client // by server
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

	m := &Member{GossipKeys: res.GossipKeys, name: n.Name, proxied: cfg.Proxied, log: n.Log, id: res.Identity}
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

	if err := m.setReportServers(cfg.Servers); err != nil {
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

// setReportServers creates a client for each server, because each must receive the
// acknowledgements.
func (m *Member) setReportServers(servers []string) error {
	reports := map[string]*client.Client{}
	for _, addr := range servers {
		c, err := m.client.WithAddresses(agent.URLs([]string{addr}))
		if err != nil {
			return err
		}

		reports[addr] = c
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	m.reports = reports

	return nil
}

func (m *Member) setServers(all []*api.Server) {
	addrs := agent.Addresses(all)

	err := errors.Join(
		m.client.SetAddresses(agent.URLs(addrs)),
		m.leader.SetAddresses(agent.URLs(addrs)),
		m.setReportServers(addrs),
	)
	if err != nil {
		m.log.Warn("list of servers not updated", "servers", addrs, "error", err)
	}
}

// Client returns a client with the node's certificate.
func (m *Member) Client() *client.Client { return m.client }

// Close closes the node's connections. The node must not be running.
func (m *Member) Close() { m.client.Close() }

// Run runs the node until ctx ends. Its containers keep running after that.
func (m *Member) Run(ctx context.Context) error {
	parts := []daemon.Runner{m.Node, daemon.Func(m.keepCertificateRenewed)}
	if m.proxied {
		parts = append(parts, daemon.Func(m.acknowledge))
	}

	return daemon.Run(ctx, parts...)
}

// keepCertificateRenewed renews the node's certificate before it expires. If another machine has joined with
// its name, the other nodes of the process keep running.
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
	servers := slices.Sorted(maps.Keys(m.reports))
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

// acknowledge replaces the service proxy. It acknowledges each revision of the endpoints
// without programming anything.
func (m *Member) acknowledge(ctx context.Context) error {
	isAcknowledged := false // the servers know that all changes so far are applied

	watcher := client.NewWatcher(client.Of(m.client, api.EndpointSlices), "", nil, client.Handlers[*api.Endpoints]{
		Listed: func([]*api.Endpoints, int64) { isAcknowledged = false },
	})
	watcher.Changed = func(event api.WatchEvent[*api.Endpoints]) error {
		if event.Type != api.EventBookmark { // a bookmark follows
			isAcknowledged = false
			return nil
		}

		if isAcknowledged {
			return nil
		}

		if err := m.reportApplied(ctx, event.Revision); err != nil {
			return errNotAcknowledged
		}

		isAcknowledged = true

		return nil
	}
	watcher.Retry = client.RetryFunc(func(ctx context.Context, err error) error {
		isAcknowledged = false // the first bookmark of the next watch is acknowledged again

		if errors.Is(err, errNotAcknowledged) {
			return wait.Sleep(ctx, time.Second)
		}

		return wait.Sleep(ctx, 100*time.Millisecond)
	})

	_ = watcher.Run(ctx) // it ends only with ctx

	return nil
}

var errNotAcknowledged = errors.New("a server did not receive the applied revision")

// reportApplied sends the revision to every server, also if one of them fails.
func (m *Member) reportApplied(ctx context.Context, revision int64) error {
	m.mu.Lock()
	reports := slices.Collect(maps.Values(m.reports))
	m.mu.Unlock()

	path := client.Path(api.Nodes.Info(), "", m.name) + "/applied"

	var errs []error
	for _, c := range reports {
		errs = append(errs, c.Call(ctx, http.MethodPost, path, nil, api.AppliedReport{Revision: revision}, nil))
	}

	return errors.Join(errs...)
}
