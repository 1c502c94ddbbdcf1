package membership

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/hostport"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
)

// ServersConfig configures Servers.
type ServersConfig struct {
	DataDir    string
	RunDir     string // gets a certificate that DataDir does not take, see LoadIdentityFor
	Membership Membership
	Identity   *pki.Identity
	// KeysUpdated is called after the node has fetched new keys of the cluster.
	KeysUpdated func()
	Log         hclog.Logger
}

// Servers are the API servers that the node talks to. Any of them returns the current
// list, which is saved for the next start. The configured servers are always tried, too.
//
// The node reports to each server up to which revision its proxy has programmed the
// endpoints. Servers keep that in memory only, and a stopping pod may ask any of them.
// Each server has its own goroutine, so that an unreachable one does not delay the
// others. The revision is sent again whenever the node connects to a server, because the
// server may have been restarted.
//
// All clients share one connection to each server.
type Servers struct {
	// Client uses one server, and another one if that fails.
	Client *client.Client
	// Leader is a second such client for requests to the leader, so that not all requests go there.
	Leader *client.Client

	cfg         ServersConfig
	log         hclog.Logger
	keysChanged wait.Signal // notified when servers may have other keys than the node

	mu         sync.Mutex
	reporters  map[string]*reporter // by host:port
	applied    api.AppliedReport    // its revision is 0 while it is not known
	membership Membership
	keys       []api.KeyIDs // of the servers
}

// reporter reports the applied revision to one server.
type reporter struct {
	client *client.Client
	wake   wait.Signal
	stop   chan struct{}
}

// OpenServers returns the servers of a membership. It sends no request. Callers must close the result.
func OpenServers(cfg ServersConfig) (*Servers, error) {
	anyServer, err := newClient(cfg.Membership, cfg.Identity)
	if err != nil {
		return nil, err
	}

	leader, err := anyServer.WithAddresses(agent.URLs(cfg.Membership.AllServers()))
	if err != nil {
		return nil, err
	}

	s := &Servers{
		Client:      anyServer,
		Leader:      leader,
		cfg:         cfg,
		log:         cfg.Log,
		keysChanged: wait.NewSignal(),
		reporters:   map[string]*reporter{},
		membership:  cfg.Membership,
	}

	return s, s.setReporters(cfg.Membership.Servers)
}

// Run keeps the node's certificate and keys current until ctx ends. Its error matches
// pki.ErrSuperseded if another machine is the node.
func (s *Servers) Run(ctx context.Context) error {
	return daemon.Run(ctx, daemon.Func(s.followKeys), daemon.Func(s.keepCertificateRenewed))
}

func (s *Servers) keepCertificateRenewed(ctx context.Context) error {
	var loggedAt time.Time

	return s.cfg.Identity.KeepRenewed(ctx, s.renewCertificate, func(err error) {
		if time.Since(loggedAt) >= renewalLogInterval {
			s.log.Warn("certificate not renewed; retrying", "error", err)
			loggedAt = time.Now()
		}
	})
}

// renewalLogInterval is the minimum time between two log messages about failed renewals.
const renewalLogInterval = 15 * time.Second

// RecordRefusal saves why the cluster has refused this machine. The supervisor then ends the node.
func (s *Servers) RecordRefusal(reason error) error {
	return s.updateMembership(func(m *Membership) { m.Refusal = reason.Error() })
}

// Close closes all connections.
func (s *Servers) Close() {
	_ = s.setReporters(nil) // only starting a reporter can fail
	s.Client.Close()
}

// setReporters starts a reporter for each new server and stops those of removed servers.
func (s *Servers) setReporters(addrs []string) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	for addr, r := range s.reporters {
		if !slices.Contains(addrs, addr) {
			close(r.stop)
			delete(s.reporters, addr)
		}
	}

	for _, addr := range addrs {
		if s.reporters[addr] != nil {
			continue
		}

		c, err := s.Client.WithAddresses(agent.URLs([]string{addr}))
		if err != nil {
			return err
		}

		r := &reporter{client: c, wake: wait.NewSignal(), stop: make(chan struct{})}
		s.reporters[addr] = r
		go s.report(r)
		r.wake.Notify()
	}

	return nil
}

// reportTimeout bounds one report, and reportRetry is the wait before another.
const (
	reportTimeout = 3 * time.Second
	reportRetry   = time.Second
)

// report sends the applied revision to one server whenever it has changed, until r is
// stopped.
func (s *Servers) report(r *reporter) {
	path := client.Path(api.Nodes.Info(), "", s.cfg.Membership.Name) + "/applied"
	for {
		select {
		case <-r.stop:
			return
		case <-r.wake:
		}

		s.mu.Lock()
		applied := s.applied
		s.mu.Unlock()

		if applied.Revision == 0 {
			continue
		}

		ctx, cancel := context.WithTimeout(context.Background(), reportTimeout)
		err := r.client.Call(ctx, http.MethodPost, path, nil, applied, nil)
		cancel()

		if err != nil {
			time.AfterFunc(reportRetry, r.wake.Notify)
		}
	}
}

// ReportApplied sets the revision up to which the proxy has programmed the endpoints.
func (s *Servers) ReportApplied(_ context.Context, revision int64) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.applied.Revision = revision
	s.wakeReporters()

	return nil
}

// ReportPending sets the pods that the edge has removed, but for which it has pending requests.
func (s *Servers) ReportPending(uids []string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if !slices.Equal(uids, s.applied.Pending) {
		s.applied.Pending = uids
		s.wakeReporters()
	}
}

// wakeReporters sends the report to all servers. The caller holds mu.
func (s *Servers) wakeReporters() {
	for _, r := range s.reporters {
		r.wake.Notify()
	}
}

// ResendApplied sends the applied revision to a server again.
func (s *Servers) ResendApplied(addr string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if r := s.reporters[addr]; r != nil {
		r.wake.Notify()
	}
}

// SetServers updates the list of servers and their keys.
func (s *Servers) SetServers(all []*api.Server) {
	var keys []api.KeyIDs
	for _, srv := range all {
		if srv.Status.Keys != (api.KeyIDs{}) && srv.Status.Role != api.ServerDead {
			keys = append(keys, srv.Status.Keys)
		}
	}

	s.mu.Lock()
	s.keys = keys
	s.mu.Unlock()

	if s.hasOtherKeys() {
		s.keysChanged.Notify()
	}

	addrs := agent.Addresses(all)
	if slices.Equal(addrs, s.Addresses()) {
		return
	}

	urls := agent.URLs(Membership{Servers: addrs, Configured: s.cfg.Membership.Configured}.AllServers())

	// Each of these is tried, even if another one fails.
	err := errors.Join(
		s.Client.SetAddresses(urls),
		s.Leader.SetAddresses(urls),
		s.setReporters(addrs),
		s.updateMembership(func(m *Membership) { m.Servers = addrs }),
	)
	if err != nil {
		s.log.Warn("list of servers not updated", "servers", addrs, "error", err)
		return
	}

	s.log.Info("list of servers updated", "servers", addrs)
}

// updateMembership changes the node's membership and saves it first.
func (s *Servers) updateMembership(change func(*Membership)) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	m := s.membership
	change(&m)

	if err := Save(s.cfg.DataDir, m); err != nil {
		return err
	}

	s.membership = m

	return nil
}

// KeyIDs returns the IDs of the cluster keys that the node has.
func (s *Servers) KeyIDs() api.KeyIDs {
	s.mu.Lock()
	defer s.mu.Unlock()

	return api.KeyIDs{Authorities: pki.AuthorityIDs(s.cfg.Identity.CA()), Gossip: pki.KeyIDs(s.membership.GossipKeys)}
}

// hasOtherKeys reports whether a server has other keys than the node.
func (s *Servers) hasOtherKeys() bool {
	own := s.KeyIDs()

	s.mu.Lock()
	defer s.mu.Unlock()

	return slices.ContainsFunc(s.keys, func(k api.KeyIDs) bool { return k != own })
}

// A node fetches new keys after a random delay of up to maxKeyDelay, so that not all nodes
// do it at once. After a failure, it tries again every keyRetryInterval.
const (
	maxKeyDelay      = 2 * time.Second
	keyRetryInterval = time.Second
)

// resolveAll returns the IP addresses (ip:port) of the known and the configured servers.
func (s *Servers) resolveAll(ctx context.Context) []string {
	all := Membership{Servers: s.Addresses(), Configured: s.cfg.Membership.Configured}.AllServers()

	resolved, _ := hostport.ResolveAll(ctx, all)
	if len(resolved) == 0 {
		return all // the request then reports why
	}

	return resolved
}

// followKeys fetches the cluster's keys whenever they have changed, until ctx ends.
func (s *Servers) followKeys(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-s.keysChanged:
		}

		for delay := rand.N(maxKeyDelay); s.hasOtherKeys(); delay = keyRetryInterval {
			if err := wait.Sleep(ctx, delay); err != nil {
				return err
			}

			// A renewal ends the node's connections. While servers have different keys, another one is
			// useless until one of them changes.
			err := s.renewCertificate(ctx)
			if err == nil {
				break
			}

			s.log.Warn("fetching the cluster's new keys failed; retrying", "error", err)
		}
	}
}

// Addresses returns the addresses (host:port) of the servers, sorted.
func (s *Servers) Addresses() []string {
	s.mu.Lock()
	defer s.mu.Unlock()

	return slices.Sorted(maps.Keys(s.reporters))
}

// renewCertificate gets a new certificate and the current gossip keys from any server.
func (s *Servers) renewCertificate(ctx context.Context) error {
	res, err := pki.RenewAtAny(ctx, s.resolveAll(ctx), daemon.UserAgent("nodeagent"), s.cfg.Identity)
	if err != nil {
		return err
	}

	defer s.cfg.KeysUpdated()

	if err := s.cfg.Identity.SaveCopyIfUnsaved(IdentityDir(s.cfg.RunDir)); err != nil {
		s.log.Warn("certificate is only in memory; the node may not gossip", "error", err)
	}

	if pki.KeyIDs(res.GossipKeys) == s.KeyIDs().Gossip {
		return nil
	}

	return s.updateMembership(func(m *Membership) { m.GossipKeys = res.GossipKeys })
}
