// Package testcluster runs a complete cluster inside a test: servers with TLS on loopback,
// and nodes that connect over the network with the real agent and gossip. Only the
// containers are simulated.
//
// Invariants:
//   - Clusters share nothing, so tests can run in parallel.
//   - A restarted server keeps its address and its data.
//   - Everything stops at the end of the test.
package testcluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// Config configures a cluster. The zero value means one server with objects in memory, and
// no nodes.
type Config struct {
	Nodes   int  // number of nodes, which are called w1, w2, …
	Servers int  // number of servers, which are called s1, s2, …; default 1; more than one implies Etcd
	Etcd    bool // use embedded etcd on disk
	// External is the external etcd that the servers use, if it has endpoints.
	External server.Etcd
	// Separate runs each server in its own process, so that Kill has the effect of kill -9.
	// It implies Etcd, and requires Main as the package's TestMain.
	Separate bool
	// Registry resolves the digests of images. The default is the registry of the nodes,
	// which servers in separate processes always use.
	Registry apiserver.Registry
	// Log receives all logs. By default they go to the file named by CLUSTERD_TEST_LOG, if
	// it is set.
	Log hclog.Logger
}

// Cluster is a running cluster.
type Cluster struct {
	Server  *Process   // the first server
	Servers []*Process // all servers, the first one first
	Nodes   map[string]*Node

	t       testing.TB
	cfg     Config
	log     hclog.Logger
	dir     string
	at      []addresses // addresses of the servers
	joining string      // join token
}

// addresses has the addresses of a server as host:port. They stay the same after a restart.
type addresses struct{ api, gossip, peer string }

// Start starts a cluster and waits until all nodes are ready for pods. The cluster stops at
// the end of the test.
func Start(t testing.TB, cfg Config) *Cluster {
	t.Helper()

	c := &Cluster{t: t, cfg: cfg, dir: t.TempDir(), Nodes: map[string]*Node{}}
	c.log = cfg.Log
	if c.log == nil {
		c.log = fileLog(t)
	}

	t.Cleanup(func() {
		for _, n := range c.Nodes {
			n.Kill()
		}

		for _, s := range slices.Backward(c.Servers) {
			s.Stop()
		}
	})

	for range max(cfg.Servers, 1) {
		c.AddServer()
	}

	for i := range cfg.Nodes {
		c.AddNode(fmt.Sprintf("w%d", i+1))
	}

	c.Await("every node is ready", func(ctx context.Context) (bool, error) {
		nodes, _, err := client.Of(c.Client(), api.Nodes).List(ctx, "", nil)
		ready := 0
		for _, n := range nodes {
			if n.Status.Health.Schedulable() {
				ready++
			}
		}

		return ready == cfg.Nodes, err
	})

	return c
}

// AddServer adds a server, and waits until it is ready.
func (c *Cluster) AddServer() *Process {
	c.t.Helper()
	i := len(c.Servers)

	p := &Process{name: fmt.Sprintf("s%d", i+1), t: c.t}
	at := addresses{"127.0.0.1:0", "127.0.0.1:0", freePort(c.t)}
	dir := c.dir
	if i > 0 {
		dir = filepath.Join(c.dir, p.name)
		at = addresses{freePort(c.t), freePort(c.t), at.peer}
	}

	c.at = append(c.at, at)
	c.Servers = append(c.Servers, p)
	p.start = func(ctx context.Context) (running, error) {
		return c.startServer(ctx, p, dir, &c.at[i])
	}
	if i == 0 {
		c.Server = p
	}

	p.Start()

	return p
}

// freePort returns an unused address on loopback.
func freePort(t testing.TB) string {
	t.Helper()

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	return l.Addr().String()
}

// startServer starts a server in this process or in a separate one.
func (c *Cluster) startServer(ctx context.Context, p *Process, dir string, at *addresses) (running, error) {
	name := p.name
	cfg := server.Config{
		Name:     name,
		Level:    p.Level,
		DataDir:  dir,
		Listen:   at.api,
		Gossip:   at.gossip,
		Peer:     at.peer,
		InMemory: !c.cfg.Etcd && !c.cfg.Separate && c.cfg.Servers < 2 && c.cfg.External.Endpoints == nil,
		NoSync:   true,
		Etcd:     c.cfg.External,
	}
	if _, err := os.Stat(dir); name != "s1" && errors.Is(err, os.ErrNotExist) {
		cfg.Join, cfg.JoinToken = []string{c.at[0].api}, c.newToken(api.RoleServer)
	}

	if c.cfg.Separate {
		return startSeparate(cfg, &at.api, &at.gossip)
	}

	cfg.Log = c.log.Named(name)
	cfg.Registry = c.cfg.Registry
	if cfg.Registry == nil {
		cfg.Registry = nodeRegistry{}
	}

	s, err := server.Open(ctx, cfg)
	if err != nil {
		return running{}, err
	}

	at.api = s.Addr()
	at.gossip = s.GossipAddr()

	return running{run: s.Run, ready: s.Ready()}, nil
}

// Leader returns the server that is the leader.
func (c *Cluster) Leader() (leader *Process) {
	c.t.Helper()
	c.Await("there is a leader", func(ctx context.Context) (bool, error) {
		all, _, err := client.Of(c.Client(), api.Servers).List(ctx, "", nil)
		for _, s := range all {
			if s.Status.Role == api.ServerLeader {
				for _, p := range c.Servers {
					if p.name == s.Meta.Name && p.cancel != nil {
						leader = p
					}
				}
			}
		}

		return leader != nil, err
	})

	return leader
}

// AddNode adds and starts a node. It does not wait until the node is ready.
func (c *Cluster) AddNode(name string) *Node {
	c.t.Helper()

	if c.joining == "" {
		c.joining = c.NewJoinToken()
	}

	n, err := newNode(c.t, name, c.addrs(), c.joining, c.dir, c.log)
	if err != nil {
		c.t.Fatalf("join %s: %v", name, err)
	}

	n.Start()
	c.Nodes[name] = n

	return n
}

// URL returns the API address of the first server as https://127.0.0.1:port.
func (c *Cluster) URL() string { return "https://" + c.Addr() }

// Addr returns the API address of the first server as host:port.
func (c *Cluster) Addr() string { return c.at[0].api }

// addrs returns the API addresses of all servers as host:port.
func (c *Cluster) addrs() (all []string) {
	for _, at := range c.at {
		all = append(all, at.api)
	}

	return all
}

// URLs returns the API addresses of all servers as https://127.0.0.1:port.
func (c *Cluster) URLs() (all []string) {
	for _, addr := range c.addrs() {
		all = append(all, "https://"+addr)
	}

	return all
}

// CAFile returns the path of the CA certificate.
func (c *Cluster) CAFile() string { return filepath.Join(c.dir, server.CACertFile) }

// Token returns the admin token.
func (c *Cluster) Token() string {
	c.t.Helper()

	b, err := os.ReadFile(filepath.Join(c.dir, server.AdminTokenFile))
	if err != nil {
		c.t.Fatal(err)
	}

	return strings.TrimSpace(string(b))
}

// Env returns the environment variables for programs that use the cluster.
func (c *Cluster) Env() map[string]string {
	return map[string]string{
		"CLUSTERD_ADDR":   strings.Join(c.URLs(), ","),
		"CLUSTERD_TOKEN":  c.Token(),
		"CLUSTERD_CACERT": c.CAFile(),
	}
}

// Client returns a client for all servers with the admin token.
func (c *Cluster) Client() *client.Client { return c.ClientOf(c.URLs()...) }

// ClientOf returns a client for some of the servers.
func (c *Cluster) ClientOf(urls ...string) *client.Client { return c.newClient(api.Origin{}, urls) }

// ClientFrom returns a client whose writes have an origin.
func (c *Cluster) ClientFrom(origin api.Origin) *client.Client { return c.newClient(origin, c.URLs()) }

func (c *Cluster) newClient(from api.Origin, urls []string) *client.Client {
	c.t.Helper()

	roots, err := pki.LoadRoots(c.CAFile())
	if err != nil {
		c.t.Fatal(err)
	}

	cl, err := client.New(client.Config{
		Addresses: urls,
		Token:     c.Token(),
		TLS:       roots,
		UserAgent: "testcluster",
		Origin:    from,
	})
	if err != nil {
		c.t.Fatal(err)
	}

	c.t.Cleanup(cl.Close)

	return cl
}

// NewJoinToken creates a join token for any number of nodes.
func (c *Cluster) NewJoinToken() string { return c.newToken(api.RoleNode) }

func (c *Cluster) newToken(role string) string {
	c.t.Helper()

	ca, err := os.ReadFile(c.CAFile())
	if err != nil {
		c.t.Fatal(err)
	}

	pin, err := pki.ReadPin(ca)
	if err != nil {
		c.t.Fatal(err)
	}

	tok := pki.NewJoinToken(pin)

	_, err = client.Of(c.Client(), api.Tokens).Create(c.t.Context(), &api.Token{
		Meta: api.Meta{Name: tok.ID},
		Spec: api.TokenSpec{Role: role, Hash: tok.Hash(), Description: "testcluster"},
	})
	if err != nil {
		c.t.Fatal(err)
	}

	return tok.Reveal()
}

// Await calls met until it returns true. After 30 s it fails the test with what and the
// last error.
func (c *Cluster) Await(what string, met func(context.Context) (bool, error)) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 30*time.Second)
	defer cancel()

	var last error
	for {
		ok, err := met(ctx)
		if err == nil && ok {
			return
		}

		if err != nil && !errors.Is(err, context.DeadlineExceeded) {
			last = err
		}

		select {
		case <-ctx.Done():
			c.t.Fatalf("timeout after 30 s: %s (last error: %v)", what, last)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

func fileLog(t testing.TB) hclog.Logger {
	var out io.Writer = io.Discard
	if path := os.Getenv("CLUSTERD_TEST_LOG"); path != "" {
		f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
		if err != nil {
			t.Fatal(err)
		}

		t.Cleanup(func() { f.Close() })
		out = f
	}

	return hclog.New(&hclog.LoggerOptions{Name: t.Name(), Level: hclog.Debug, Output: out})
}
