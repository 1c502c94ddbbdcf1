package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/hostport"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// joinResult is what a server receives when it joins a cluster.
type joinResult struct {
	keys    *keys.Set
	members map[string]string // of the store
}

// storeMembersFile has the members of the store until this server has started successfully.
// If the first start fails after joining, the next one continues with these members instead
// of creating a new cluster.
const storeMembersFile = "store-members.json"

// saveStoreMembers writes storeMembersFile.
func (s *Server) saveStoreMembers(members map[string]string) error {
	encoded, err := json.Marshal(members)
	if err != nil {
		return err
	}

	return atomicfile.Write(filepath.Join(s.cfg.DataDir, storeMembersFile), encoded)
}

// loadStoreMembers returns the members that a failed start has saved, or nil. It ignores them
// if the keys are missing: the server then has to join again.
func (s *Server) loadStoreMembers() (members map[string]string, err error) {
	b, err := os.ReadFile(filepath.Join(s.cfg.DataDir, storeMembersFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}

	if err != nil {
		return nil, err
	}

	if !fileExists(filepath.Join(s.cfg.DataDir, keysFile)) {
		return nil, nil
	}

	if err := json.Unmarshal(b, &members); err != nil {
		return nil, fmt.Errorf("%w: decode %s: %w", ErrDamaged, storeMembersFile, err)
	}

	return members, nil
}

// join joins the cluster of the configured servers, as a server that they reach at host. The result is empty if this
// server is already a member, or creates a new cluster. After a start that joined and then failed, it has only the
// saved members.
func (s *Server) join(ctx context.Context, host string) (joinResult, error) {
	members, err := s.loadStoreMembers()
	if err != nil {
		return joinResult{}, err
	}

	if members != nil || hasStore(s.cfg.DataDir) {
		return joinResult{members: members}, nil
	}

	if len(s.cfg.Join) == 0 && s.cfg.JoinToken != "" {
		return joinResult{}, errors.New(
			"a join token needs --join with a server of the cluster; to create a new cluster, remove the token")
	}

	if len(s.cfg.Join) == 0 {
		return joinResult{}, nil
	}

	response, address, err := s.requestJoin(ctx, host)
	if err != nil {
		return joinResult{}, err
	}

	if response.Server == nil {
		return joinResult{}, fmt.Errorf("join %s: the server did not return the keys of the cluster", address)
	}

	set, err := keys.Parse(response.Server.Keys)
	if err != nil {
		return joinResult{}, fmt.Errorf("join %s: %w", address, err)
	}

	members = response.Server.Members
	s.log.Info("joined the cluster", "server", address, "members", len(members))

	// The members are saved before the caller saves the keys. With keys alone, the next start could create a cluster of
	// its own. A cluster with an external etcd returns no members.
	if members != nil {
		if err := s.saveStoreMembers(members); err != nil {
			return joinResult{}, err
		}
	}

	return joinResult{keys: set, members: members}, nil
}

// Timing of the requests to join.
const (
	joinTimeout = 30 * time.Second
	joinRetry   = time.Second
)

// requestJoin asks the configured servers in turn, until one of them accepts or rejects the request.
// address is that of the server that accepted it.
func (s *Server) requestJoin(ctx context.Context, host string) (result *pki.JoinResult, address string, err error) {
	token, err := pki.ParseJoinToken(s.cfg.JoinToken)
	if err != nil {
		return nil, "", fmt.Errorf(
			"--join needs a token of role server in --token-file or CLUSTERD_JOIN_TOKEN: %w", err)
	}

	_, gossipPort, err := net.SplitHostPort(s.cfg.Gossip)
	if err != nil {
		return nil, "", err
	}

	req := pki.JoinRequest{
		Role:    pki.Server,
		Name:    s.cfg.Name,
		Address: s.addr,
		Gossip:  net.JoinHostPort(host, gossipPort),
		Peer:    s.peer,
		Level:   s.cfg.Level,
		Program: daemon.UserAgent("clusterd"),
	}

	servers, err := s.listJoinAddresses()
	if err != nil {
		return nil, "", err
	}

	for {
		requestCtx, cancel := context.WithTimeout(ctx, joinTimeout)
		address, err = pki.TryServers(requestCtx, servers, func(address string) (err error) {
			result, err = pki.Join(requestCtx, address, token, req)
			return err
		})
		cancel()

		_, isRejected := errors.AsType[*pki.RejectedError](err)
		_, isWrongCA := errors.AsType[*pki.PinError](err)

		if err == nil || isRejected || isWrongCA || ctx.Err() != nil {
			return result, address, err
		}

		s.log.Warn("join failed, retrying", "error", err)

		if wait.Sleep(ctx, joinRetry) != nil {
			return nil, "", err
		}
	}
}

// listJoinAddresses returns the configured servers as host:port.
func (s *Server) listJoinAddresses() ([]string, error) {
	var all []string
	for _, entry := range s.cfg.Join {
		address, err := hostPort("--join", entry, DefaultPort)
		if err != nil {
			return nil, err
		}

		all = append(all, address)
	}

	return all, nil
}

// listStoreSeeds returns the IP addresses of the configured servers. The store calls it each second
// while it has no leader, so it warns only once.
func (s *Server) listStoreSeeds(ctx context.Context) (hosts []string) {
	addresses, err := s.listJoinAddresses()
	if err == nil {
		addresses, err = hostport.ResolveAll(ctx, addresses)
	}

	if err != nil && ctx.Err() == nil {
		s.seedsWarning.Do(func() { s.log.Warn("cannot resolve all servers in join", "error", err) })
	}

	for _, address := range addresses {
		host, _, _ := net.SplitHostPort(address)
		hosts = append(hosts, host)
	}

	return hosts
}

// checkName returns an error if the data directory belongs to a server with another name. The leader would remove a
// server that starts with it. The default name is the host name, and some clouds change that with the address.
func (s *Server) checkName() error {
	dir := s.cfg.DataDir

	// After a restore or a recovery, the server is the only member, so no leader can remove it.
	if !fileExists(filepath.Join(dir, storeDir)) || fileExists(filepath.Join(dir, singleMemberFile)) {
		return nil
	}

	previous, err := pki.LoadIdentity(filepath.Join(dir, identityDir))
	if err == nil && previous.ID().Name != s.cfg.Name { // an unreadable identity is fine: each start replaces it
		return fmt.Errorf("%[1]s belongs to server %[2]s, not to %[3]s: use --name %[2]s, or another --data-dir",
			dir, previous.ID().Name, s.cfg.Name)
	}

	return nil
}
