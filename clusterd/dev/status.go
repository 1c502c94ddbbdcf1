//go:build linux

package dev

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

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
	var out []State
	for _, m := range p.Members() {
		s := State{Member: m, Process: "ended", Link: "down", Health: health(m), Log: c.logFile(m)}
		if pid, ok := c.findProcess(m); ok {
			s.Process = fmt.Sprintf("running (pid %d)", pid)
		} else if !c.namespaceOf(m.Name).exists() {
			s.Process = "stopped"
		}

		switch {
		case !c.namespaceOf(m.Name).exists():
			s.Link = "none"
		case isLinkUp(c.namespaceOf("hub"), m):
			s.Link = "up"
		}

		out = append(out, s)
	}

	return out, nil
}

// getHealth lists the nodes once and returns a function for the health of each member.
func (c *Cluster) getHealth(ctx context.Context, p Plan) func(Member) string {
	if up, _ := c.countServers(p); up == 0 { // requests would time out
		return func(Member) string { return "unknown: no server is running" }
	}

	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()

	cl, err := c.client(p)
	var nodes []*api.Node
	if err == nil {
		defer cl.Close()
		nodes, _, err = client.Of(cl, api.Nodes).List(ctx, "", nil)
	}

	return func(m Member) string {
		if m.Server || err != nil {
			return map[bool]string{true: "answers", false: "unknown: the control plane does not answer"}[err == nil]
		}

		for _, n := range nodes {
			if n.Meta.Name == m.Name {
				return formatHealth(n, nil)
			}
		}

		return "not joined yet"
	}
}

// Env returns shell commands that select the cluster for clusterd and Terraform: address,
// credentials, and a Terraform configuration with the local build of the provider.
func (c *Cluster) Env() (string, error) {
	p, err := c.Plan()
	if err != nil {
		return "", err
	}

	addr, token, cacert, err := c.readCredentials(p)
	if err != nil {
		return "", err
	}

	if err := c.configureTerraform(); err != nil {
		return "", err
	}

	return formatExports("CLUSTERD_ADDR", addr, "CLUSTERD_TOKEN", token, "CLUSTERD_CACERT", cacert,
		client.EnvDevCluster, p.Name, "TF_CLI_CONFIG_FILE", c.cliConfigFile()), nil
}

// configureTerraform writes the provider mirror and the Terraform CLI configuration.
func (c *Cluster) configureTerraform() error {
	if err := writeMirror(c.terraformDir(), filepath.Join(c.cfg.Bin, "terraform-provider-clusterd")); err != nil {
		return err
	}

	return os.WriteFile(c.cliConfigFile(), []byte(formatCLIConfig(c.terraformDir())), 0o644)
}
