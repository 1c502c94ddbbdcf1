//go:build linux

package supervisor

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/process"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/announce"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/membership"
)

// keyCheckTimeout is how long a starting node with a new token waits for each server to answer whether it
// accepts the node's key.
const keyCheckTimeout = 5 * time.Second

// mustJoinAgain reports whether the node has a new join token and the cluster no longer accepts its key,
// and then returns the servers that it knew. If no server confirms that, the node remains a member.
func (s *Supervisor) mustJoinAgain(ctx context.Context) (servers []string, mustJoin bool) {
	// The caller goes on with resumeMembership, which reports unreadable data or another node's name with advice.
	member, err := membership.Load(s.cfg.DataDir)
	if err != nil || member.Name != s.cfg.Name {
		return nil, false
	}

	token, err := s.cfg.Join.readToken()
	// The token of the last join usually stays in the settings, also in those of a clone. Only a new one shows that a
	// person wants this machine to join. The machine of a pool needs no person.
	if err != nil || (token.ID == member.Token && !member.IsRemoved) {
		return nil, false
	}

	reason := member.Refusal
	if reason == "" {
		reason = s.findKeyProblem(ctx, member, token)
	}

	if reason == "" {
		return nil, false
	}

	s.log.Info("the cluster no longer accepts the node's key; joining again with the new token",
		"node", member.Name, "reason", reason)

	return member.Servers, true
}

// findKeyProblem tries to renew the node's certificate. It returns why only a new join can help. It returns "" if the
// renewal works, and after errors that do not prove that the cluster refuses the key.
func (s *Supervisor) findKeyProblem(ctx context.Context, member membership.Membership, token pki.JoinToken) string {
	identity, err := pki.LoadIdentity(membership.IdentityDir(s.cfg.DataDir))
	if err != nil {
		return ""
	}

	machine, err := membership.IdentifyMachine(s.cfg.RunDir, cmp.Or(s.cfg.Address, member.Address))
	if err != nil {
		return ""
	}

	identity.UseOn(machine)

	_, err = pki.TryServers(ctx, member.AllServers(), func(address string) error {
		ctx, cancel := context.WithTimeout(ctx, keyCheckTimeout)
		defer cancel()

		_, err := pki.Renew(ctx, address, daemon.UserAgent("nodeagent"), identity)

		return err
	})

	rejected, isRejected := errors.AsType[*pki.RejectedError](err)
	isUnknown := isRejected && rejected.Status == http.StatusUnauthorized

	// The servers and the token have an authority that the node has forgotten, such as after a restore.
	_, isUntrusted := errors.AsType[x509.UnknownAuthorityError](err)
	hasOtherAuthority := isUntrusted && !identity.Trusts(token.Pin)

	if isUnknown || hasOtherAuthority || errors.Is(err, pki.ErrSuperseded) {
		return err.Error()
	}

	return ""
}

// admissionInterval is how often the supervisor checks whether the cluster has admitted the machine.
const admissionInterval = 100 * time.Millisecond

// waitForAdmission waits until the agent has a certificate for this boot. Before that, the machine may
// be a copy, which must not announce the node's name in gossip.
// See decision 59.
func (s *Supervisor) waitForAdmission(ctx context.Context) error {
	for {
		machine, err := membership.IdentifyMachine(s.cfg.RunDir, s.cfg.Address)
		if err != nil {
			return err
		}

		identity, err := membership.LoadIdentityFor(machine, s.cfg.DataDir, s.cfg.RunDir)
		if err == nil && identity.IsFor(machine) {
			return nil
		}

		if err := wait.Sleep(ctx, admissionInterval); err != nil {
			return err
		}
	}
}

// errRefused ends the supervisor because another machine is the node.
var errRefused = errors.New("this machine is no longer a node")

func newRefusedError(member membership.Membership) error {
	return fmt.Errorf("%w: %s", errRefused, member.Refusal)
}

// withdraw runs on a machine that the cluster has refused, because another machine is the node. It removes what would
// take traffic from that other machine: the edge (the ingress proxy), the external addresses, and the tunnels to other
// nodes, for which both machines have the same key.
func (s *Supervisor) withdraw() {
	err := errors.Join(process.Remove(s.cfg.EdgeDirs()), announce.Clean(s.cfg.RunDir), network.Clean())
	if err != nil {
		s.log.Warn("network of the refused machine not removed; run nodeagent clean", "error", err)
	}
}
