//go:build linux

package supervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/membership"
)

// JoinConfig is how a node joins its cluster. A node that has joined needs none of it.
type JoinConfig struct {
	// Server has one or more servers (host or host:port), separated by commas. A node that has joined
	// tries them in addition to the servers that it knows.
	Server string
	// Token is the join token. If it is empty, TokenFile is read, and without that CLUSTERD_JOIN_TOKEN.
	Token     string
	TokenFile string
	// Labels are the first labels of the node.
	Labels map[string]string
}

// join returns the node's membership. It joins the cluster at the first start, and if the cluster no longer
// accepts the node's key and the node has a new token. The agent renews a certificate that has expired.
func (s *Supervisor) join(ctx context.Context) (membership.Membership, error) {
	identity, err := pki.LoadIdentity(membership.IdentityDir(s.cfg.DataDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return membership.Membership{}, fmt.Errorf("load the node's identity: %w; if it is damaged, remove %s, "+
			"and join again with a token from clusterd token create --role node --machine %s",
			err, membership.IdentityDir(s.cfg.DataDir), s.cfg.Name)
	}

	if hasIdentity := err == nil; hasIdentity {
		servers, mustJoin := s.mustJoinAgain(ctx)
		if !mustJoin {
			return s.resumeMembership(identity)
		}

		// A node that joins again needs no --server, because it remembers the servers.
		if s.cfg.Join.Server == "" && len(servers) > 0 {
			s.cfg.Join.Server = strings.Join(servers, ",")
		}
	}

	token, err := s.cfg.Join.readToken()
	if err != nil {
		return membership.Membership{}, err
	}

	return s.joinWithToken(ctx, token)
}

// joinWithToken joins the cluster. It saves the identity last, so that an interrupted join is repeated.
func (s *Supervisor) joinWithToken(ctx context.Context, token pki.JoinToken) (member membership.Membership, err error) {
	servers := s.cfg.Join.listServers()
	if len(servers) == 0 {
		return member, errors.New("--server is required: this machine has not joined a cluster yet; " +
			"give the address (host:port) of a server")
	}

	server := s.cfg.Join.Server

	// requestJoin would retry for ever with an address that is invalid.
	if _, err := chooseAddress(s.cfg.Address, servers); err != nil {
		return member, err
	}

	result, err := s.requestJoin(ctx, token)
	if err != nil {
		return member, err
	}

	member = membership.Membership{
		Name:       s.cfg.Name,
		Address:    s.cfg.Address,
		Servers:    result.Servers,
		Configured: servers,
		GossipKeys: result.GossipKeys,
		Token:      token.ID,
		Pool:       result.Node.Pool,
	}

	// The answer lists the servers from a cache, which may have none yet.
	if len(member.Servers) == 0 {
		member.Servers = servers
	}

	if err := setPrefixes(&member, result); err != nil {
		return member, fmt.Errorf("join %s: invalid answer: %w", server, err)
	}

	// After a crash, the previous key together with the ID of the new token would count as a finished join.
	previousKeyFile, _, _ := pki.FilePaths(membership.IdentityDir(s.cfg.DataDir))
	if err := atomicfile.Remove(previousKeyFile); err != nil {
		return member, fmt.Errorf("remove the node's previous key: %w", err)
	}

	// The disk may be that of another node, or a copy of it.
	if err := network.RemoveKey(s.cfg.NetworkDir()); err != nil {
		return member, fmt.Errorf("remove the node's previous WireGuard key: %w", err)
	}

	if err := membership.Save(s.cfg.DataDir, member); err != nil {
		return member, err
	}

	s.log.Info("joined the cluster", "server", server, "subnet", member.Subnet)

	return member, result.Identity.Save(membership.IdentityDir(s.cfg.DataDir))
}

// setPrefixes copies the address ranges from the answer to a join.
func setPrefixes(member *membership.Membership, result *pki.JoinResult) (err error) {
	if member.Subnet, err = netip.ParsePrefix(result.Node.Subnet); err != nil {
		return err
	}

	if member.Pods, err = netip.ParsePrefix(result.Cluster.PodsCIDR); err != nil {
		return err
	}

	member.Services, err = netip.ParsePrefix(result.Cluster.ServicesCIDR)

	return err
}

// resumeMembership starts a node that has already joined. The join token may remain in its
// settings. A different token is not used, and logged.
func (s *Supervisor) resumeMembership(identity *pki.Identity) (membership.Membership, error) {
	identityDir := membership.IdentityDir(s.cfg.DataDir)

	member, err := membership.Load(s.cfg.DataDir)
	if err != nil {
		return member, fmt.Errorf("the node has an identity but no cluster data: remove %s to join again: %w",
			identityDir, err)
	}

	if identity.ID().Name != member.Name || s.cfg.Name != member.Name {
		return member, fmt.Errorf("%s belongs to node %s, not to %s: use --name %s, or another --data-dir",
			s.cfg.DataDir, member.Name, s.cfg.Name, member.Name)
	}

	// The cluster has refused this machine as the node before. Only a new join ends that, and a restart must not.
	if member.Refusal != "" {
		return member, newRefusedError(member)
	}

	if token, err := s.cfg.Join.readToken(); err == nil && token.ID != member.Token {
		s.log.Warn(
			"join token ignored: this machine has already joined; to join again, remove the identity and restart",
			"node", member.Name, "token", token.ID, "identity", identityDir,
		)
	}

	s.cfg.Address = cmp.Or(s.cfg.Address, member.Address)
	if s.cfg.Address == member.Address {
		return member, nil
	}

	member.Address = s.cfg.Address // the machine has a new address

	return member, membership.Save(s.cfg.DataDir, member)
}

// nameConflictPeriod is how long a server may still consider this machine alive after it
// has lost its power and its identity.
const nameConflictPeriod = 10 * time.Second

// requestJoin asks the server to join, and retries until the server answers. It sets the node's address.
func (s *Supervisor) requestJoin(ctx context.Context, token pki.JoinToken) (result *pki.JoinResult, err error) {
	servers := s.cfg.Join.listServers()

	request := pki.JoinRequest{
		Name:    s.cfg.Name,
		Labels:  s.cfg.Join.Labels,
		Program: daemon.UserAgent("nodeagent"),
	}

	// The key derives from a saved seed, so a join whose response was lost can be repeated (decision 59).
	request.Seed, err = pki.EnsureSeed(membership.IdentityDir(s.cfg.DataDir), "join as "+s.cfg.Name+" with "+token.ID)
	if err != nil {
		return nil, err
	}

	err = retryJoin(ctx, s.log, func(ctx context.Context) error {
		_, err := pki.TryServers(ctx, servers, func(server string) error {
			// Choose for each request: a cloud may attach the private network after the machine has started.
			address, err := chooseAddress(s.cfg.Address, servers)
			if err != nil {
				return err
			}

			machine, err := membership.IdentifyMachine(s.cfg.RunDir, address)
			if err != nil {
				return err
			}

			request.Address, request.Boot, request.MAC = machine.Address, machine.Boot, machine.MAC
			result, err = pki.Join(ctx, server, token, request)

			return err
		})

		return err
	})
	if err != nil {
		return nil, err
	}

	s.cfg.Address = request.Address

	return result, nil
}

// joinTimeout limits one attempt to join.
const joinTimeout = 15 * time.Second

// retryJoin tries to join until that succeeds or fails permanently.
func retryJoin(ctx context.Context, log hclog.Logger, join func(context.Context) error) error {
	startedAt := time.Now()
	warned := false

	for {
		attempt, cancel := context.WithTimeout(ctx, joinTimeout)
		err := join(attempt)
		cancel()

		if err == nil {
			return nil
		}

		refusal, refused := errors.AsType[*pki.RejectedError](err)
		_, wrongCluster := errors.AsType[*pki.PinError](err)

		// A conflict means that the name is in use, perhaps by this machine before it was reinstalled.
		mayBeOwnName := refused && refusal.Status == http.StatusConflict && time.Since(startedAt) < nameConflictPeriod
		if (refused && !mayBeOwnName) || wrongCluster || ctx.Err() != nil {
			return err
		}

		if !warned {
			log.Warn("joining the cluster failed; retrying", "error", err)
			warned = true
		}

		if wait.Sleep(ctx, time.Second) != nil {
			return err
		}
	}
}

// envToken is the environment variable with the join token.
const envToken = "CLUSTERD_JOIN_TOKEN"

func (c JoinConfig) readToken() (pki.JoinToken, error) {
	text := c.Token
	if text == "" && c.TokenFile != "" {
		b, err := os.ReadFile(c.TokenFile)
		if err != nil {
			return pki.JoinToken{}, fmt.Errorf("--token-file: %w", err)
		}

		text = string(b)
	}

	if text == "" {
		text = os.Getenv(envToken)
	}

	if text == "" {
		return pki.JoinToken{}, errors.New("a join token is required: " +
			"create one on a server with clusterd token create --role node, " +
			"and pass it with --token-file or " + envToken)
	}

	return pki.ParseJoinToken(text)
}
