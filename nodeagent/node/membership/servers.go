package membership

import (
	"context"
	"errors"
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
	RunDir     string // has the certificate if it cannot be saved in DataDir, see LoadIdentityFor
	Membership Membership
	Identity   *pki.Identity
	// KeysUpdated is called after the node has fetched new keys of the cluster.
	KeysUpdated func()
	Log         hclog.Logger
}

// Servers are the API servers that the node talks to. Any of them returns the current
// list, which is saved for the next start. The configured servers are always tried, too.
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
	addresses  []string // host:port, sorted
	membership Membership
	keys       []api.KeyIDs // of the servers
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
		addresses:   slices.Compact(slices.Sorted(slices.Values(cfg.Membership.Servers))),
		membership:  cfg.Membership,
	}

	return s, nil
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
	return s.updateMembership(func(m *Membership) {
		m.Refusal = reason.Error()
		m.IsRemoved = errors.Is(reason, removedError{})
	})
}

// Close closes all connections.
func (s *Servers) Close() { s.Client.Close() }

// SetServers updates the list of servers and their keys.
func (s *Servers) SetServers(all []*api.Server) {
	var keys []api.KeyIDs
	for _, srv := range all {
		// Empty keys have not been reported yet, and a dead server keeps its old ones in its status. Both differ from
		// the node's keys, and would cause a renewal at each change of the list.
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

	s.mu.Lock()
	s.addresses = addrs
	s.mu.Unlock()

	urls := agent.URLs(Membership{Servers: addrs, Configured: s.cfg.Membership.Configured}.AllServers())

	// Each of these is tried, even if another one fails.
	err := errors.Join(
		s.Client.SetAddresses(urls),
		s.Leader.SetAddresses(urls),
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

// resolveAll returns the IP addresses (ip:port) of the known and the configured servers. One name may stand for several
// servers, and a renewal must be able to try each, because only the leader grants it.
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

			// The keys come with a renewal of the certificate. One success ends the loop even if keys still differ: the
			// servers may disagree with each other, and each renewal ends the node's connections.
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

	return slices.Clone(s.addresses)
}

// renewCertificate gets a new certificate and the current gossip keys from any server.
func (s *Servers) renewCertificate(ctx context.Context) error {
	res, err := pki.RenewAtAny(ctx, s.resolveAll(ctx), daemon.UserAgent("nodeagent"), s.cfg.Identity)

	rejected, isRejected := errors.AsType[*pki.RejectedError](err)
	if isRejected && rejected.Status == http.StatusUnauthorized && s.cfg.Membership.Pool != "" {
		return removedError{}
	}

	if err != nil {
		return err
	}

	defer s.cfg.KeysUpdated()

	// Gossip runs in the supervisor, a separate process that reads the certificate from a file.
	if err := s.cfg.Identity.SaveCopyIfUnsaved(IdentityDir(s.cfg.RunDir)); err != nil {
		s.log.Warn("certificate is only in memory; the node may not gossip", "error", err)
	}

	if pki.KeyIDs(res.GossipKeys) == s.KeyIDs().Gossip {
		return nil
	}

	return s.updateMembership(func(m *Membership) { m.GossipKeys = res.GossipKeys })
}

// removedError means that the node of a pool no longer exists. It is as final as a newer key: other nodes have its
// pods, and may have its subnet.
type removedError struct{}

func (removedError) Error() string { return "the node was removed from its pool" }
func (removedError) Unwrap() error { return pki.ErrSuperseded }
