package dev

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/client/jointoken"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// access is what an administrator needs to reach a local cluster.
type access struct {
	name      string   // of the cluster
	addresses []string // URLs of its servers
	dataDir   string   // of the server that has created it
}

// caFile has the certificate of the cluster's certificate authority.
func (a access) caFile() string { return filepath.Join(a.dataDir, server.CACertFile) }

func (a access) readAdminToken() (string, error) {
	token, err := os.ReadFile(filepath.Join(a.dataDir, server.AdminTokenFile))
	if err != nil {
		return "", fmt.Errorf("read the admin token of cluster %s, which its first server creates: %w", a.name, err)
	}

	return strings.TrimSpace(string(token)), nil
}

// formatEnv returns shell commands that select the cluster for clusterd and the provider.
func (a access) formatEnv() (string, error) {
	token, err := a.readAdminToken()
	if err != nil {
		return "", err
	}

	return formatExports(
		"CLUSTERD_ADDR", strings.Join(a.addresses, ","),
		"CLUSTERD_TOKEN", token,
		"CLUSTERD_CACERT", a.caFile(),
		client.EnvDevCluster, a.name,
	), nil
}

// newClient returns a client with the admin token.
func (a access) newClient() (*client.Client, error) {
	token, err := a.readAdminToken()
	if err != nil {
		return nil, err
	}

	roots, err := pki.LoadRoots(a.caFile())
	if err != nil {
		return nil, err
	}

	return client.New(client.Config{
		Addresses: a.addresses,
		Token:     token,
		TLS:       roots,
		UserAgent: "clusterd-dev",
	})
}

func (a access) createJoinToken(ctx context.Context, spec api.TokenSpec) (secret pki.JoinToken, err error) {
	admin, err := a.newClient()
	if err != nil {
		return secret, err
	}
	defer admin.Close()

	ca, err := os.ReadFile(a.caFile())
	if err != nil {
		return secret, err
	}

	secret, err = jointoken.Generate(ca)
	if err != nil {
		return secret, err
	}

	spec.Description = "clusterd dev"
	spec.ExpiresAt = time.Now().Add(joinTokenTTL).UTC().Truncate(time.Second)

	if _, err := jointoken.Register(ctx, admin, secret, spec); err != nil {
		return secret, fmt.Errorf("create a join token: %w", err)
	}

	return secret, nil
}

func (a access) listNodes(ctx context.Context) ([]*api.Node, error) {
	ctx, cancel := context.WithTimeout(ctx, outageTimeout)
	defer cancel()

	admin, err := a.newClient()
	if err != nil {
		return nil, err
	}
	defer admin.Close()

	nodes, _, err := client.Of(admin, api.Nodes).List(ctx, "", nil)

	return nodes, err
}

// formatHealth returns the health of a node with its message.
func formatHealth(node *api.Node, err error) string {
	switch {
	case api.Is(err, api.NotFound):
		return "not joined yet"
	case err != nil:
		return "unknown: " + err.Error()
	case node.Status.Health.Message != "":
		return string(node.Status.Health.Verdict) + ": " + node.Status.Health.Message
	case node.Status.Health.Verdict == "":
		return string(api.VerdictJoining)
	}

	return string(node.Status.Health.Verdict)
}
