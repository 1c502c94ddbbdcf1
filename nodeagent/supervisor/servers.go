//go:build linux

package supervisor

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
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
)

// servers are the API servers that the node talks to. Any of them returns the current
// list, which is saved for the next start.
//
// The node reports to each server up to which revision its proxy has programmed the
// endpoints. Servers keep that in memory only, and a stopping pod may ask any of them.
// Each server has its own goroutine, so that an unreachable one does not delay the
// others. The revision is sent again whenever the node connects to a server, because the
// server may have been restarted.
//
// All clients share one connection to each server.
type servers struct {
	node string
	any  *client.Client // uses one server, and another one if that fails
	lead *client.Client // likewise, for requests to the leader, so that not all requests go there
	id   *pki.Identity
	save func(membership) error
	log  hclog.Logger

	mu          sync.Mutex
	reporters   map[string]*reporter // by host:port
	applied     int64                // revision of the endpoints; 0: not known yet
	membership  membership
	keys        []api.KeyIDs  // of the servers
	keysChanged chan struct{} // receives a value when servers may have other keys than the node
}

// reporter reports the applied revision to one server.
type reporter struct {
	client *client.Client
	wake   chan struct{}
	stop   chan struct{}
}

func openServers(m membership, id *pki.Identity, save func(membership) error, log hclog.Logger) (*servers, error) {
	s := &servers{
		node:        m.Name,
		id:          id,
		save:        save,
		log:         log,
		reporters:   map[string]*reporter{},
		membership:  m,
		keysChanged: make(chan struct{}, 1),
	}
	var err error
	urls := agent.URLs(m.Servers)

	s.any, err = client.New(client.Config{
		Addresses: urls,
		TLS:       id.ClientTLS(),
		UserAgent: daemon.UserAgent("nodeagent"),
	})
	if err != nil {
		return nil, err
	}

	if s.lead, err = s.any.WithAddresses(urls); err != nil {
		return nil, err
	}

	return s, s.setReporters(m.Servers)
}

// close closes all connections.
func (s *servers) close() {
	s.setReporters(nil)
	s.any.Close()
}

// setReporters starts a reporter for each new server and stops those of removed servers.
func (s *servers) setReporters(addrs []string) error {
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

		c, err := s.any.WithAddresses(agent.URLs([]string{addr}))
		if err != nil {
			return err
		}

		r := &reporter{c, make(chan struct{}, 1), make(chan struct{})}
		s.reporters[addr] = r
		go s.report(r)
		r.notify()
	}

	return nil
}

func (r *reporter) notify() { notify(r.wake) }

// notify sends to a channel of size one, unless a value is already waiting.
func notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// reportTimeout bounds one report, and reportRetry is the wait before another.
const (
	reportTimeout = 3 * time.Second
	reportRetry   = time.Second
)

// report sends the applied revision to one server whenever it has changed, until r is
// stopped.
func (s *servers) report(r *reporter) {
	path := client.Path(api.Nodes.Info(), "", s.node) + "/applied"
	for {
		select {
		case <-r.stop:
			return
		case <-r.wake:
		}

		s.mu.Lock()
		revision := s.applied
		s.mu.Unlock()

		if revision == 0 {
			continue
		}

		ctx, cancel := context.WithTimeout(context.Background(), reportTimeout)
		err := r.client.Call(ctx, http.MethodPost, path, nil, api.AppliedReport{Revision: revision}, nil)
		cancel()

		if err != nil {
			time.AfterFunc(reportRetry, r.notify)
		}
	}
}

// reportApplied sets the revision up to which the proxy has programmed the endpoints.
func (s *servers) reportApplied(_ context.Context, revision int64) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.applied = revision
	for _, r := range s.reporters {
		r.notify()
	}

	return nil
}

// resendApplied sends the applied revision to a server again.
func (s *servers) resendApplied(addr string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if r := s.reporters[addr]; r != nil {
		r.notify()
	}
}

// setServers updates the list of servers and their keys.
func (s *servers) setServers(all []*api.Server) {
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
		notify(s.keysChanged)
	}

	addrs := agent.Addresses(all)
	if slices.Equal(addrs, s.addrs()) {
		return
	}

	err := errors.Join(
		s.any.SetAddresses(agent.URLs(addrs)),
		s.lead.SetAddresses(agent.URLs(addrs)),
		s.setReporters(addrs),
		s.updateMembership(func(m *membership) { m.Servers = addrs }),
	)
	if err != nil {
		s.log.Warn("list of servers not updated", "servers", addrs, "error", err)
		return
	}

	s.log.Info("list of servers updated", "servers", addrs)
}

// updateMembership changes the node's membership and saves it first.
func (s *servers) updateMembership(change func(*membership)) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.membership
	change(&m)

	if err := s.save(m); err != nil {
		return err
	}

	s.membership = m

	return nil
}

// keyIDs returns the IDs of the cluster keys that the node has.
func (s *servers) keyIDs() api.KeyIDs {
	s.mu.Lock()
	defer s.mu.Unlock()

	return api.KeyIDs{Authorities: pki.AuthorityIDs(s.id.CA()), Gossip: pki.KeyIDs(s.membership.GossipKeys)}
}

// hasOtherKeys reports whether a server has other keys than the node.
func (s *servers) hasOtherKeys() bool {
	own := s.keyIDs()
	s.mu.Lock()
	defer s.mu.Unlock()

	return slices.ContainsFunc(s.keys, func(k api.KeyIDs) bool { return k != own })
}

// A node fetches new keys after a random delay of up to maxKeyDelay, so that not all nodes
// do it at once. It tries again every keyRetryInterval while keys differ between servers.
const (
	maxKeyDelay      = 2 * time.Second
	keyRetryInterval = time.Second
)

// followKeys fetches the cluster's keys whenever they have changed, until ctx ends. It
// then calls updated.
func (s *servers) followKeys(ctx context.Context, updated func()) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-s.keysChanged:
		}

		for wait := rand.N(maxKeyDelay); s.hasOtherKeys(); wait = keyRetryInterval {
			select {
			case <-ctx.Done():
				return nil
			case <-time.After(wait):
			}

			if err := s.renewCertificate(ctx); err != nil {
				s.log.Warn("fetching the cluster's new keys failed; retrying", "error", err)
				continue
			}

			updated()
		}
	}
}

func (s *servers) addrs() (addrs []string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for addr := range s.reporters {
		addrs = append(addrs, addr)
	}

	slices.Sort(addrs)

	return addrs
}

// renewCertificate gets a new certificate and the current gossip keys from any server.
func (s *servers) renewCertificate(ctx context.Context) error {
	var errs []error
	for _, addr := range s.addrs() {
		res, err := pki.Renew(ctx, addr, daemon.UserAgent("nodeagent"), s.id)
		if err == nil {
			return s.updateMembership(func(m *membership) { m.GossipKeys = res.GossipKeys })
		}

		errs = append(errs, err)
	}

	return errors.Join(errs...)
}
