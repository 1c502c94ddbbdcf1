//go:build linux

package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// cluster consists of servers and simulated nodes, each of them a process.
type cluster struct {
	config
	dir     string
	keep    bool   // dir and its logs stay after the run
	addr    string // of the first server's API
	gossip  string
	peer    string
	server  *process // first server
	others  []*process
	hollows []*process // each simulates many nodes
	client  *client.Client

	realNodes []*process // stopped by the code that starts them, not by stop
	view      *view      // what watches report about the cluster
	filled    int        // number of apps created so far
	available chan app   // those that no release is changing

	reservations []func() // each ends the reservation of an address
}

// start starts a server with a new data directory, and waits until it responds.
func start(ctx context.Context, cfg config) (*cluster, error) {
	c := &cluster{
		config:    cfg,
		dir:       cmp.Or(cfg.log, "/var/tmp"), // /tmp may be in memory
		keep:      cfg.log != "",
		view:      newView(),
		available: make(chan app, cfg.apps),
	}

	if c.keep {
		if err := os.MkdirAll(c.dir, 0o755); err != nil {
			return nil, err
		}
	}

	var err error
	if c.dir, err = os.MkdirTemp(c.dir, "clusterd-sim-"); err != nil {
		return nil, err
	}

	for _, addr := range []*string{&c.addr, &c.gossip, &c.peer} {
		if *addr, err = c.reserveAddress(); err != nil {
			return nil, err
		}
	}

	err = c.startServer(ctx)
	if err == nil {
		err = c.addServers(ctx)
	}

	if err != nil {
		c.stop()
		return nil, err
	}

	return c, nil
}

// addServers adds more servers and waits until each can vote.
func (c *cluster) addServers(ctx context.Context) error {
	for i := 2; i <= c.servers; i++ {
		file, err := c.createToken(ctx, api.RoleServer)
		if err != nil {
			return err
		}

		name := fmt.Sprint("s", i)

		args := []string{
			"server", "--data-dir", filepath.Join(c.dir, name), "--name", name, "--advertise", "127.0.0.1",
			"--token-file", file, "--join", c.addr,
		}
		for _, flag := range []string{"--listen", "--gossip", "--peer"} {
			addr, err := c.reserveAddress()
			if err != nil {
				return err
			}

			args = append(args, flag, addr)
		}

		p, err := run(filepath.Join(c.bin, "clusterd"), filepath.Join(c.dir, name+".log"), args...)
		if err != nil {
			return err
		}

		c.others = append(c.others, p)

		err = c.await(ctx, name+" can vote", func() bool {
			s, err := client.Of(c.client, api.Servers).Get(ctx, "", name)
			return err == nil && s.Status.Role == api.ServerVoter
		})
		if err != nil {
			return err
		}
	}

	return nil
}

// listServers returns all servers.
func (c *cluster) listServers() []*process { return append([]*process{c.server}, c.others...) }

// startServer starts the first server, also after a stop.
func (c *cluster) startServer(ctx context.Context) (err error) {
	data := filepath.Join(c.dir, "server")

	// Each node takes a subnet of --pods, so a large simulation needs more than the default /16.
	c.server, err = run(filepath.Join(c.bin, "clusterd"), filepath.Join(c.dir, "server.log"), "server",
		"--data-dir", data, "--name", "s1", "--listen", c.addr, "--advertise", "127.0.0.1", "--gossip", c.gossip,
		"--peer", c.peer,
		"--pods", "10.0.0.0/9", "--services", "10.128.0.0/16")
	if err != nil {
		return err
	}

	return c.await(ctx, "the server responds", func() bool {
		token, err := os.ReadFile(filepath.Join(data, "admin.token"))
		if err != nil {
			return false
		}

		roots, err := pki.LoadRoots(filepath.Join(data, "ca.crt"))
		if err != nil {
			return false
		}

		if c.client == nil {
			c.client, err = client.New(client.Config{
				Addresses: []string{"https://" + c.addr},
				TLS:       roots,
				Token:     strings.TrimSpace(string(token)),
				UserAgent: "sim",
			})
			if err != nil {
				return false
			}
		}

		_, _, err = client.Of(c.client, api.Servers).List(ctx, "", nil)

		return err == nil
	})
}

// startNodes starts the simulated nodes, and waits until all of them are ready for pods.
func (c *cluster) startNodes(ctx context.Context) error {
	file, err := c.createToken(ctx, api.RoleNode)
	if err != nil {
		return err
	}

	for i := range c.processes {
		nodes := c.nodes / c.processes
		if i < c.nodes%c.processes {
			nodes++
		}

		command := []string{
			"hollow", "--nodes", fmt.Sprint(nodes), "--name", fmt.Sprintf("h%d", i),
			"--server", c.addr, "--token-file", file,
		}
		log := filepath.Join(c.dir, fmt.Sprintf("hollow-%d.log", i))

		p, err := run(filepath.Join(c.bin, "nodeagent"), log, command...)
		if err != nil {
			return err
		}

		c.hollows = append(c.hollows, p)
	}

	return c.await(ctx, "all nodes are ready", func() bool { return len(c.view.listReadyNodes()) == c.nodes })
}

// createToken creates a join token, and returns its file.
func (c *cluster) createToken(ctx context.Context, role string) (string, error) {
	ca, err := os.ReadFile(filepath.Join(c.dir, "server", "ca.crt"))
	if err != nil {
		return "", err
	}

	pin, err := pki.ReadPin(ca)
	if err != nil {
		return "", err
	}

	token := pki.NewJoinToken(pin)

	_, err = client.Of(c.client, api.Tokens).Create(ctx, &api.Token{
		Meta: api.Meta{Name: token.ID},
		Spec: api.TokenSpec{Role: role, Hash: token.Hash(), Description: "sim"},
	})
	if err != nil {
		return "", err
	}

	file := filepath.Join(c.dir, "token-"+token.ID)

	return file, os.WriteFile(file, []byte(token.Reveal()), 0o600)
}

// await polls until met returns true, a process has exited, or the time is over.
func (c *cluster) await(ctx context.Context, what string, met func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()

	for !met() {
		if dead := c.findExited(); dead != nil {
			return fmt.Errorf("%s: %w", what, dead)
		}

		if wait.Sleep(ctx, 20*time.Millisecond) != nil {
			return fmt.Errorf("timeout after %s: %s", c.timeout, what)
		}
	}

	return nil
}

func (c *cluster) findExited() error {
	for _, p := range slices.Concat(c.listServers(), c.hollows, c.realNodes) {
		select {
		case <-p.ended:
			return fmt.Errorf("a process has exited, see %s", p.log)
		default:
		}
	}

	return nil
}

// stop stops all processes, simulated nodes first.
func (c *cluster) stop() {
	for _, p := range slices.Concat(c.hollows, c.listServers()) {
		if p != nil { // the first server is nil if it could not be started
			p.stop()
		}
	}

	if c.client != nil {
		c.client.Close()
	}

	for _, release := range c.reservations {
		release()
	}

	if !c.keep {
		os.RemoveAll(c.dir)
	}
}

// reserveAddress returns a free address on loopback. It stays reserved until the cluster stops.
func (c *cluster) reserveAddress() (string, error) {
	address, release, err := testkit.ReserveAddress()
	if err != nil {
		return "", err
	}

	c.reservations = append(c.reservations, release)

	return address.String(), nil
}
