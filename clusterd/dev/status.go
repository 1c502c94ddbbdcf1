//go:build linux

package dev

import (
	"context"
	"fmt"
)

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
	if pid, ok := findProcess(c.programOf(m)); ok {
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

	nodes, err := c.getAccess(p).listNodes(ctx)
	if err != nil {
		return func(Member) string { return "unknown: the control plane does not answer" }
	}

	return func(m Member) string {
		if m.Server {
			// Servers are not asked one by one. This only says that one of them has answered above.
			return "answers"
		}

		for _, node := range nodes {
			if node.Meta.Name == m.Name {
				// The nil is the error of reading the node.
				return formatHealth(node, nil)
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

	env, err := c.getAccess(p).formatEnv()
	if err != nil {
		return "", err
	}

	if err := configureTerraform(c.terraformDir(), c.cfg.Bin); err != nil {
		return "", err
	}

	return env + formatTerraformEnv(c.terraformDir()), nil
}
