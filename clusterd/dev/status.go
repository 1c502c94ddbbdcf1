//go:build linux

package dev

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// State is the state of a member.
type State struct {
	Member
	Process string // running (pid 12), ended, stopped
	Link    string // up, down, none
	Health  string // as reported by the cluster
	Log     string
}

// Status returns the state of each member.
func (c *Cluster) Status(ctx context.Context) ([]State, error) {
	p, err := c.Plan()
	if err != nil {
		return nil, err
	}

	health := c.getHealth(ctx, p)

	var states []State
	for _, m := range p.Members() {
		states = append(states, State{
			Member:  m,
			Process: c.describeProcess(m),
			Link:    c.describeLink(m),
			Health:  health(m),
			Log:     c.logFile(m),
		})
	}

	return states, nil
}

func (c *Cluster) describeProcess(m Member) string {
	if pid, ok := c.findProcess(m); ok {
		return fmt.Sprintf("running (pid %d)", pid)
	}

	if c.namespaceOf(m.Name).exists() {
		return "ended"
	}

	return "stopped"
}

func (c *Cluster) describeLink(m Member) string {
	switch {
	case !c.namespaceOf(m.Name).exists():
		return "none"
	case isLinkUp(c.hub(), m):
		return string(linkUp)
	default:
		return string(linkDown)
	}
}

// getHealth lists the nodes once and returns a function for the health of each member.
func (c *Cluster) getHealth(ctx context.Context, p Plan) func(Member) string {
	if up, _ := c.countServers(p); up == 0 { // requests would time out
		return func(Member) string { return "unknown: no server is running" }
	}

	nodes, err := c.listNodes(ctx, p)
	if err != nil {
		return func(Member) string { return "unknown: the control plane does not answer" }
	}

	return func(m Member) string {
		if m.Server {
			return "answers"
		}

		for _, node := range nodes {
			if node.Meta.Name == m.Name {
				return formatHealth(node, nil)
			}
		}

		return "not joined yet"
	}
}

func (c *Cluster) listNodes(ctx context.Context, p Plan) ([]*api.Node, error) {
	ctx, cancel := context.WithTimeout(ctx, outageTimeout)
	defer cancel()

	admin, err := c.newClient(p)
	if err != nil {
		return nil, err
	}
	defer admin.Close()

	nodes, _, err := client.Of(admin, api.Nodes).List(ctx, "", nil)

	return nodes, err
}

// Env returns shell commands that select the cluster for clusterd and Terraform: address,
// credentials, and a Terraform configuration with the local build of the provider.
func (c *Cluster) Env() (string, error) {
	p, err := c.Plan()
	if err != nil {
		return "", err
	}

	token, err := c.readAdminToken(p)
	if err != nil {
		return "", err
	}

	if err := c.configureTerraform(); err != nil {
		return "", err
	}

	return formatExports(
		"CLUSTERD_ADDR", strings.Join(p.addresses(), ","),
		"CLUSTERD_TOKEN", token,
		"CLUSTERD_CACERT", c.caFile(p),
		client.EnvDevCluster, p.Name,
		"TF_CLI_CONFIG_FILE", c.cliConfigFile(),
	), nil
}

// configureTerraform writes the provider mirror and the Terraform CLI configuration.
func (c *Cluster) configureTerraform() error {
	if err := writeMirror(c.terraformDir(), filepath.Join(c.cfg.Bin, "terraform-provider-clusterd")); err != nil {
		return err
	}

	return os.WriteFile(c.cliConfigFile(), []byte(formatCLIConfig(c.terraformDir())), 0o644)
}
