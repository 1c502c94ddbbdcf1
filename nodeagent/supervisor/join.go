//go:build linux

package supervisor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// membership is what a node knows about its cluster. The file cluster.json has it.
type membership struct {
	Name       string       `json:"name"`
	Address    string       `json:"address"`
	Subnet     netip.Prefix `json:"subnet"`
	Pods       netip.Prefix `json:"pods"`
	Services   netip.Prefix `json:"services"`
	Servers    []string     `json:"servers"` // host:port
	GossipKeys [][]byte     `json:"gossip_keys"`
	Token      string       `json:"token,omitempty"` // ID of the join token
}

func (s *settings) membershipFile() string { return filepath.Join(s.DataDir, "cluster.json") }

func (s *settings) loadMembership() (m membership, err error) {
	b, err := os.ReadFile(s.membershipFile())
	if err != nil {
		return m, err
	}

	if err := json.Unmarshal(b, &m); err != nil {
		return m, fmt.Errorf("%s: %w", s.membershipFile(), err)
	}

	return m, nil
}

func (s *settings) saveMembership(m membership) error {
	b, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return err
	}

	return atomicfile.Write(s.membershipFile(), b)
}

// join returns the node's membership. At the first start, it joins the cluster. It saves
// the identity last, so that an interrupted join is repeated.
func (s *settings) join(ctx context.Context, log hclog.Logger) (membership, error) {
	id, err := pki.LoadIdentity(s.identityDir())
	if err == nil && time.Now().Before(id.Leaf().NotAfter) && !s.mustJoinAgain(ctx, log) {
		return s.rejoin(id, log)
	}

	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return membership{}, err
	}

	token, terr := s.joinToken()
	switch {
	case terr == nil:
	case err == nil:
		return membership{}, fmt.Errorf("the node's certificate expired on %s: join again with a new token (%w)",
			id.Leaf().NotAfter.Format(time.DateTime), terr)
	default:
		return membership{}, terr
	}

	if s.server == "" {
		return membership{}, errors.New(
			"--server is required: this machine has not joined a cluster yet; give the address (host:port) of a server",
		)
	}

	if err := s.detectAddress(s.server); err != nil {
		return membership{}, err
	}

	res, err := s.requestJoin(ctx, token, log)
	if err != nil {
		return membership{}, err
	}

	m := membership{Name: s.Name, Address: s.Address, Servers: res.Servers, GossipKeys: res.GossipKeys, Token: token.ID}
	if len(m.Servers) == 0 {
		m.Servers = []string{s.server}
	}

	for _, p := range []struct {
		to   *netip.Prefix
		text string
	}{{&m.Subnet, res.Node.Subnet}, {&m.Pods, res.Cluster.PodsCIDR}, {&m.Services, res.Cluster.ServicesCIDR}} {
		if *p.to, err = netip.ParsePrefix(p.text); err != nil {
			return m, fmt.Errorf("join %s: invalid answer: %w", s.server, err)
		}
	}

	if err := s.saveMembership(m); err != nil {
		return m, err
	}

	log.Info("joined the cluster", "server", s.server, "subnet", m.Subnet)

	return m, res.Identity.Save(s.identityDir())
}

// mustJoinAgain reports whether the node was deleted from the cluster and has a new join
// token. If no server confirms that, the node remains a member.
func (s *settings) mustJoinAgain(ctx context.Context, log hclog.Logger) bool {
	c, m, err := s.newClient()
	if err != nil {
		return false
	}
	defer c.Close()

	if token, err := s.joinToken(); err != nil || token.ID == m.Token {
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()

	_, err = client.Of(c, api.Nodes).Get(ctx, "", m.Name)
	if !api.Is(err, api.Unauthenticated) {
		return false
	}

	if s.server == "" && len(m.Servers) > 0 {
		s.server = m.Servers[0]
	}

	log.Info("the node was deleted from the cluster; joining again with the new token", "node", m.Name, "reason", err)

	return true
}

// rejoin starts a node that has already joined. The join token may remain in its
// settings. A different token is not used, and logged.
func (s *settings) rejoin(id *pki.Identity, log hclog.Logger) (membership, error) {
	m, err := s.loadMembership()
	if err != nil {
		return m, fmt.Errorf("the node has an identity but no cluster data: remove %s to join again: %w",
			s.identityDir(), err)
	}

	if id.ID().Name != m.Name || s.Name != m.Name {
		return m, fmt.Errorf("%s belongs to node %s, not to %s: use --name %s, or another --data-dir",
			s.DataDir, m.Name, s.Name, m.Name)
	}

	if token, err := s.joinToken(); err == nil && token.ID != m.Token {
		log.Warn("join token ignored: this machine has already joined; to join again, remove the identity and restart",
			"node", m.Name, "token", token.ID, "identity", s.identityDir())
	}

	if s.Address != "" && s.Address != m.Address { // the machine has a new address
		m.Address = s.Address
		err = s.saveMembership(m)
	}

	s.Address = m.Address

	return m, err
}

// nameConflictPeriod is how long a server may still consider this machine alive after it
// has lost its power and its identity.
const nameConflictPeriod = 10 * time.Second

// requestJoin asks the server to join, and retries until the server answers.
func (s *settings) requestJoin(
	ctx context.Context, token pki.JoinToken, log hclog.Logger,
) (res *pki.JoinResult, err error) {
	err = retryJoin(ctx, log, func(ctx context.Context) error {
		res, err = pki.Join(ctx, s.server, token, pki.JoinRequest{
			Name:    s.Name,
			Address: s.Address,
			Labels:  s.labels,
			Program: daemon.UserAgent("nodeagent"),
		})

		return err
	})

	return res, err
}

// retryJoin tries to join until that succeeds or fails permanently.
func retryJoin(ctx context.Context, log hclog.Logger, join func(context.Context) error) error {
	startedAt := time.Now()
	for warned := false; ; {
		attempt, cancel := context.WithTimeout(ctx, 15*time.Second)
		err := join(attempt)
		cancel()

		if err == nil {
			return nil
		}

		refusal, refused := errors.AsType[*pki.RejectedError](err)
		if refused && refusal.Status == http.StatusConflict && time.Since(startedAt) < nameConflictPeriod {
			refused = false // the name is in use, perhaps by this machine before it was reinstalled
		}

		_, wrongCluster := errors.AsType[*pki.PinError](err)
		if refused || wrongCluster || ctx.Err() != nil {
			return err
		}

		if !warned {
			log.Warn("joining the cluster failed; retrying", "error", err)
			warned = true
		}

		select {
		case <-ctx.Done():
			return err
		case <-time.After(time.Second):
		}
	}
}

// envToken is the environment variable with the join token.
const envToken = "CLUSTERD_JOIN_TOKEN"

func (s *settings) joinToken() (pki.JoinToken, error) {
	text := s.token
	if text == "" && s.tokenFile != "" {
		b, err := os.ReadFile(s.tokenFile)
		if err != nil {
			return pki.JoinToken{}, fmt.Errorf("--token-file: %w", err)
		}

		text = string(b)
	}

	if text == "" {
		text = os.Getenv(envToken)
	}

	if text == "" {
		return pki.JoinToken{}, errors.New("a join token is required: create one on a server with clusterd token create --role node, and pass it with --token-file or CLUSTERD_JOIN_TOKEN")
	}

	return pki.ParseJoinToken(strings.TrimSpace(text))
}
