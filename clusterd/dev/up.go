//go:build linux

package dev

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// Up creates the cluster, or starts its stopped members, and waits until all nodes are ready.
func (c *Cluster) Up(ctx context.Context, size Size) error {
	unlock, err := lock()
	if err != nil {
		return err
	}

	p, err := c.up(ctx, size)
	unlock()

	if err != nil {
		return err
	}

	return c.awaitNodes(ctx, p, p.Members())
}

func (c *Cluster) up(ctx context.Context, size Size) (Plan, error) {
	p, err := c.preparePlan(size)
	if err != nil {
		return p, err
	}

	if err := c.configureTerraform(); err != nil {
		return p, err
	}

	if err := createHub(c.namespaceOf("hub"), p); err != nil {
		return p, err
	}

	// Existing servers need a majority of each other to start. New servers join afterwards.
	var back []Member
	for _, m := range p.Members() {
		if !m.Server || !c.isMember(m) {
			continue
		}

		if err := c.startMember(ctx, p, m); err != nil {
			return p, err
		}

		back = append(back, m)
	}

	for _, m := range back {
		if err := c.awaitServer(ctx, p, m); err != nil {
			return p, err
		}
	}

	for _, m := range p.Members() {
		if m.Server && c.isMember(m) {
			continue
		}

		if err := c.startMember(ctx, p, m); err != nil {
			return p, err
		}

		if m.Server {
			if err := c.awaitServer(ctx, p, m); err != nil {
				return p, err
			}
		}
	}

	return p, nil
}

// startMember starts a member unless it is running. A stopped member starts like a machine
// after a power failure, only with its data directory. If only its process has ended, it
// keeps its network namespace.
func (c *Cluster) startMember(ctx context.Context, p Plan, m Member) error {
	if _, ok := c.findProcess(m); ok {
		return nil
	}

	if !c.namespaceOf(m.Name).exists() {
		if _, err := c.removeMember(m); err != nil {
			return fmt.Errorf("clean up after %s: %w", m.Name, err)
		}

		boot, err := c.getBootID(ctx, p, m)
		if err != nil {
			return err
		}

		c.previousBoot[m.Name] = boot
	}

	if err := connectMember(c.namespaceOf("hub"), c.namespaceOf(m.Name), p, m); err != nil {
		return err
	}

	if m.Server {
		c.cfg.Printf("server %s: starting at %s", m.Name, m.Addr)

		args := []string{
			"server", "--name", m.Name, "--cluster", p.Name, "--data-dir", c.dataDir(m), "--advertise", m.Addr.String(),
		}
		if m != p.Members()[0] { // the first server creates the cluster
			token, err := c.createJoinToken(ctx, p, api.RoleServer, c.keysFile(m))
			if err != nil {
				return err
			}

			args = append(args, "--token-file", token)
			for _, o := range p.Members() {
				if o.Server && c.isMember(o) {
					args = append(args, "--join", o.Addr.String())
				}
			}
		}

		return c.startProcess(m, filepath.Base(c.cfg.Exe), args...)
	}

	c.cfg.Printf("node %s: starting at %s", m.Name, m.Addr)

	args, err := c.newNodeArgs(ctx, p, m)
	if err != nil {
		return err
	}

	return c.startProcess(m, "nodeagent", args...)
}

// getBootID returns the boot ID that the control plane has of a node; empty if unknown. If the
// node was deleted from the cluster, it removes the node's certificate, so that it joins again.
func (c *Cluster) getBootID(ctx context.Context, p Plan, m Member) (string, error) {
	cl, err := c.client(p)
	if err != nil || m.Server {
		return "", nil // the control plane has not started yet
	}

	defer cl.Close()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()

	n, err := client.Of(cl, api.Nodes).Get(ctx, "", m.Name)
	switch {
	case api.Is(err, api.NotFound):
		return "", os.RemoveAll(c.identityDir(m))
	case err != nil:
		return "", nil // the control plane does not answer
	}

	return n.Status.BootID, nil
}

func (c *Cluster) newNodeArgs(ctx context.Context, p Plan, m Member) ([]string, error) {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return nil, fmt.Errorf("get the size of the memory: %w", err)
	}

	cpu, mem := divideResources(runtime.NumCPU(), info.Totalram*uint64(info.Unit), p.Nodes)

	token, err := c.createNodeToken(ctx, p, m)
	if err != nil {
		return nil, err
	}

	server := p.Members()[0]

	return []string{"run", "--name", m.Name, "--address", m.Addr.String(), "--server", server.Addr.String() + ":7443",
		"--token-file", token, "--data-dir", c.dataDir(m), "--run-dir", c.runDir(m), "--cgroup", c.cgroupOf(m.Name),
		"--allocatable-cpu", cpu, "--allocatable-memory", mem}, nil
}

// createNodeToken returns the file with a join token for a node. A node with a valid
// certificate needs no token, so it can start without the control plane.
func (c *Cluster) createNodeToken(ctx context.Context, p Plan, m Member) (path string, err error) {
	if id, err := pki.LoadIdentity(c.identityDir(m)); err == nil && time.Now().Before(id.Leaf().NotAfter) {
		return c.tokenFile(api.RoleNode), nil
	}

	return c.createJoinToken(ctx, p, api.RoleNode, "")
}

// createJoinToken returns the file with a join token for a role. It creates no token if the
// file proof exists, which shows that the member has joined.
func (c *Cluster) createJoinToken(ctx context.Context, p Plan, role, proof string) (path string, err error) {
	path = c.tokenFile(role)
	if _, err := os.Stat(proof); err == nil {
		return path, nil
	}

	if fi, err := os.Stat(path); err == nil && time.Since(fi.ModTime()) < joinTokenTTL/2 {
		return path, nil
	}

	cl, err := c.client(p)
	if err != nil {
		return "", err
	}
	defer cl.Close()

	_, _, cacert, err := c.readCredentials(p)
	if err != nil {
		return "", err
	}

	ca, err := os.ReadFile(cacert)
	if err != nil {
		return "", err
	}

	pin, err := pki.ReadPin(ca)
	if err != nil {
		return "", err
	}

	tok := pki.NewJoinToken(pin)

	o := &api.Token{
		Meta: api.Meta{Name: tok.ID},
		Spec: api.TokenSpec{
			Role:        role,
			Hash:        tok.Hash(),
			Description: "clusterd dev",
			ExpiresAt:   time.Now().Add(joinTokenTTL).UTC().Truncate(time.Second),
		},
	}
	if _, err := client.Of(cl, api.Tokens).Create(ctx, o); err != nil {
		return "", fmt.Errorf("create a join token: %w", err)
	}

	return path, atomicfile.Write(path, []byte(tok.Reveal()+"\n"))
}

// joinTokenTTL is how long a join token is valid.
const joinTokenTTL = time.Hour

const (
	serverTimeout  = 30 * time.Second
	nodeTimeout    = 90 * time.Second
	silenceTimeout = 3 * time.Second // after which the control plane counts as down
	pollInterval   = 100 * time.Millisecond
)

// awaitServer waits until the server answers. It returns early if too few servers run for a
// majority.
func (c *Cluster) awaitServer(ctx context.Context, p Plan, m Member) error {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()

	var last error
	for {
		if _, ok := c.findProcess(m); !ok {
			return newExitError(m, c.logFile(m))
		}

		cl, err := c.client(p)
		if err == nil {
			err = cl.SetAddresses([]string{m.url()})
		}

		if err == nil {
			try, done := context.WithTimeout(ctx, 2*time.Second)
			_, err = client.Of(cl, api.Servers).Get(try, "", m.Name)
			done()
			cl.Close()
		}

		if err == nil {
			c.cfg.Printf("server %s: ready", m.Name)
			return nil
		}

		if ctx.Err() == nil || last == nil {
			last = err
		}

		if up, all := c.countServers(p); all > 1 && up <= all/2 {
			c.cfg.Printf(
				"server %s: running; %d of %d servers are no majority yet, start another one with clusterd dev server start",
				m.Name, up, all,
			)

			return nil
		}

		select {
		case <-ctx.Done():
			return fmt.Errorf("server %s does not answer: %w; see its log %s", m.Name, last, c.logFile(m))
		case <-time.After(pollInterval):
		}
	}
}

// countServers returns how many servers are members, and how many of these are running.
func (c *Cluster) countServers(p Plan) (up, all int) {
	for _, m := range p.Members() {
		if !m.Server || !c.isMember(m) {
			continue
		}

		all++

		if _, ok := c.findProcess(m); ok {
			up++
		}
	}

	return up, all
}

// awaitNodes waits until all nodes among members are ready, and prints each that is.
func (c *Cluster) awaitNodes(ctx context.Context, p Plan, members []Member) error {
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()

	cl, err := c.client(p)
	if err != nil {
		return err
	}
	defer cl.Close()

	said := map[string]bool{}
	silent := time.Now().Add(silenceTimeout)
	for {
		waiting := ""
		for _, m := range members {
			if m.Server || said[m.Name] {
				continue
			}

			if _, ok := c.findProcess(m); !ok {
				return newExitError(m, c.logFile(m))
			}

			n, err := client.Of(cl, api.Nodes).Get(ctx, "", m.Name)
			if api.Is(err, api.Unready) && time.Now().After(silent) {
				c.cfg.Printf("node %s: running, health unknown because the control plane does not answer", m.Name)
				said[m.Name] = true
				continue
			}

			booted := err == nil && (n.Status.BootID != c.previousBoot[m.Name] || n.Status.BootID == "")
			if booted && n.Status.Health.Verdict == api.VerdictReady {
				said[m.Name] = true
				c.cfg.Printf("node %s: ready", m.Name)
				continue
			}

			waiting = "node " + m.Name + " is " + formatHealth(n, err)
			if err == nil && !booted {
				waiting = "node " + m.Name + " has not reported since it started"
			}
		}

		if waiting == "" {
			return nil
		}

		select {
		case <-ctx.Done():
			return fmt.Errorf("%s; see its log in %s", waiting, c.logDir())
		case <-time.After(pollInterval):
		}
	}
}

// formatHealth returns the health of a node with its message.
func formatHealth(n *api.Node, err error) string {
	switch {
	case api.Is(err, api.NotFound):
		return "not joined yet"
	case err != nil:
		return "unknown: " + err.Error()
	case n.Status.Health.Message != "":
		return string(n.Status.Health.Verdict) + ": " + n.Status.Health.Message
	case n.Status.Health.Verdict == "":
		return string(api.VerdictJoining)
	}

	return string(n.Status.Health.Verdict)
}

// newExitError returns an error with the last log lines of a member that should be running.
func newExitError(m Member, logFile string) error {
	b, err := os.ReadFile(logFile)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s is not running", m.Name)
	}

	lines := strings.Split(string(bytes.TrimSpace(b)), "\n")

	return fmt.Errorf("%s ended; last lines of its log %s:\n  %s",
		m.Name, logFile, strings.Join(lines[max(0, len(lines)-8):], "\n  "))
}
