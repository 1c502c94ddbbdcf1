package membership_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

const serverAddress = "server:7443"

// machine is a simulated machine with a disk and a clock.
type machine struct {
	*cluster

	node        string
	self        pki.Machine
	dir         string // of its identity
	checkpoints *pod.CheckpointMemory
	clock       clock
	isOldDisk   bool // its key was replaced by a renewal that began after the disk was copied

	isCut        atomic.Bool
	isRefused    atomic.Bool
	losesAnswers atomic.Bool // of renewals

	booted    *hollow.Node  // nil while it is off
	agent     *hollow.Agent // the last one that was started
	stopAgent func()        // does nothing if the agent does not run
	link      atomic.Pointer[link]
}

// link is a TLS connection of a machine to the server. All its requests use it.
type link struct {
	leader *leader
	tls    tls.ConnectionState
	closed <-chan struct{}
	close  func()
}

// disk is a copy of the disk of a machine.
type disk struct {
	node        string
	dir         string
	checkpoints map[string][]byte
	key         string
	isPending   bool // it may have the seed for the next key
}

func (c *cluster) newMachine(node string) *machine {
	m := &machine{
		cluster:     c,
		node:        node,
		dir:         c.t.TempDir(),
		checkpoints: &pod.CheckpointMemory{},
		stopAgent:   func() {},
	}
	m.changeAddress()
	m.self.MAC = fmt.Sprintf("02:00:00:00:00:%02x", len(c.machines))
	c.machines = append(c.machines, m)

	return m
}

// addNode joins a machine with a token for the name, and starts it.
func (c *cluster) addNode(node string) *machine {
	m := c.newMachine(node)
	token := c.createToken(node)
	seed := pki.NewSeed()

	c.waitFor(node+" has joined", 2*time.Minute, func() bool { return m.join(token, seed) == nil })
	m.boot()

	return m
}

// createToken creates a join token for one name, or for any.
func (c *cluster) createToken(name string) pki.JoinToken {
	l := c.leader.Load()
	token := pki.NewJoinToken(l.ca.Pin())

	must(client.Of(l.admin, api.Tokens).Create(c.t.Context(), &api.Token{
		Meta: api.Meta{Name: token.ID},
		Spec: api.TokenSpec{Role: api.RoleNode, Hash: token.Hash(), Name: name, MaxUses: 1},
	}))

	return token
}

func (m *machine) join(token pki.JoinToken, seed pki.Seed) error {
	if m.self.Boot == "" {
		m.changeBoot()
	}

	result, err := pki.Join(m.t.Context(), serverAddress, token, pki.JoinRequest{
		Name:    m.node,
		Address: m.self.Address,
		Boot:    m.self.Boot,
		MAC:     m.self.MAC,
		Seed:    seed,
		Dial:    m.dial,
	})
	if err != nil {
		return err
	}

	m.subnets.Store(m.node, netip.MustParsePrefix(result.Node.Subnet))

	return result.Identity.Save(m.dir)
}

func (m *machine) changeAddress() {
	m.boots++
	m.self.Address = fmt.Sprintf("10.0.%d.%d", m.boots/250, 1+m.boots%250)
}

func (m *machine) changeBoot() {
	m.boots++
	m.self.Boot = fmt.Sprint("boot-", m.boots)
}

// readKey returns the key on the disk.
func (m *machine) readKey() string {
	return pki.ReadCredential(must(pki.LoadIdentity(m.dir)).Leaf()).Key
}

func (m *machine) copyDisk() disk {
	d := disk{node: m.node, dir: m.t.TempDir(), checkpoints: must(m.checkpoints.Load()), key: m.readKey()}
	if err := os.CopyFS(d.dir, os.DirFS(m.dir)); err != nil {
		m.t.Fatal(err)
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	d.isPending = m.pending[d.key]

	return d
}

// insertDisk gives a copy of a disk to a machine that is off.
func (m *machine) insertDisk(d disk) {
	m.dir = m.t.TempDir()
	if err := os.CopyFS(m.dir, os.DirFS(d.dir)); err != nil {
		m.t.Fatal(err)
	}

	m.checkpoints = &pod.CheckpointMemory{}
	for uid, checkpoint := range d.checkpoints {
		_ = m.checkpoints.Save(uid, checkpoint) // memory does not fail
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	m.isOldDisk = m.replaced[d.key] && !d.isPending
	m.isRefused.Store(false)
}

// clone returns a new machine with a copy of a disk. It is off.
func (c *cluster) clone(d disk) *machine {
	m := c.newMachine(d.node)
	m.insertDisk(d)

	return m
}

// turnOn boots a machine that is off, unless the cluster has refused it.
func (m *machine) turnOn() {
	if m.booted == nil && !m.isRefused.Load() {
		m.changeBoot()
		m.boot()
	}
}

func (m *machine) boot() {
	stored, _ := m.subnets.Load(m.node)
	subnet, _ := stored.(netip.Prefix)

	m.booted = hollow.New(hollow.Config{
		Subnet:  subnet,
		Name:    m.node,
		Address: m.self.Address,
		Client:  client.InProcess(m),
		Lease:   filepath.Join(m.t.TempDir(), "lease"),
	})
	m.booted.Store = m.checkpoints

	for range m.boots { // gives it a boot ID that no other machine has had
		m.booted.Reboot()
	}

	m.startAgent()
}

func (m *machine) turnOff() {
	if m.booted == nil {
		return
	}

	m.stopAgent()
	m.idle.CompareAndDelete(m.node, m)
	m.booted.Reboot()
	m.booted = nil
}

// startAgent does what the process of an agent does, see package node.
func (m *machine) startAgent() {
	m.stopAgent()
	m.idle.CompareAndDelete(m.node, m)

	identity := must(pki.LoadIdentity(m.dir))
	identity.Now = m.clock.now
	identity.Dial = m.dial
	identity.UseOn(m.self)

	m.booted.Identity = identity
	running := m.booted.Agent()
	m.agent = running
	ctx, cancel := context.WithCancel(m.t.Context())

	var parts sync.WaitGroup
	parts.Go(func() { _ = running.Run(ctx) }) // it ends only with ctx
	parts.Go(func() { m.keepTunnel(ctx, identity, running) })
	parts.Go(func() {
		renew := func(ctx context.Context) error { return m.renew(ctx, identity) }

		err := identity.KeepRenewed(ctx, renew, func(error) {})
		if errors.Is(err, pki.ErrSuperseded) && running.AbandonPods(ctx) == nil {
			m.isRefused.Store(true)
			cancel()
		}
	})

	m.stopAgent = func() {
		cancel()
		parts.Wait()
	}
}

// killAgent stops the agent. The machine and its containers keep running.
func (m *machine) killAgent() {
	if m.isHolder() {
		m.idle.Store(m.node, m)
	}

	m.stopAgent()
}

func (m *machine) renew(ctx context.Context, identity *pki.Identity) error {
	key := pki.ReadCredential(identity.Leaf()).Key

	m.mu.Lock()
	m.pending[key] = true
	m.mu.Unlock()

	if _, err := pki.RenewAtAny(ctx, []string{serverAddress}, "test", identity); err != nil {
		return err
	}

	if m.isOldDisk {
		m.t.Errorf("%s got a certificate with a disk from before a renewal", m)
	}

	m.mu.Lock()
	m.replaced[key] = true
	m.mu.Unlock()

	m.disconnect() // as the client does when the server tells it that the key was replaced

	return nil
}

// dial opens a connection for a join or a renewal.
func (m *machine) dial(context.Context, string, string) (net.Conn, error) {
	l := m.leader.Load()
	if l == nil || m.isCut.Load() {
		return nil, errors.New("no route to the server")
	}

	ours, theirs := net.Pipe()
	if m.losesAnswers.Load() {
		theirs = &lossyConn{Conn: theirs, machine: m, key: m.findLastKey(m.node)}
	}

	select {
	case l.accepted <- theirs:
		return ours, nil
	case <-l.stopped:
		return nil, net.ErrClosed
	}
}

// lossyConn is the server's end of a connection that breaks when a new key has been stored. The machine
// then stays cut off.
type lossyConn struct {
	net.Conn

	machine *machine
	key     string // of the node, when the connection was opened
	breaks  sync.Once
}

func (c *lossyConn) Write(b []byte) (int, error) {
	if c.machine.findLastKey(c.machine.node) == c.key {
		return c.Conn.Write(b)
	}

	// The server writes again when it closes the connection. By then, a test may have repaired the link.
	c.breaks.Do(func() {
		c.machine.losesAnswers.Store(false)
		c.machine.cut()
	})

	return 0, errors.Join(net.ErrClosed, c.Close())
}

func (c *cluster) findLastKey(node string) string {
	c.mu.Lock()
	defer c.mu.Unlock()

	return c.lastKeys[node]
}

func (m *machine) cut() {
	m.isCut.Store(true)
	m.disconnect()
}

func (m *machine) disconnect() {
	if open := m.link.Load(); open != nil {
		open.close()
	}
}

// keepTunnel keeps the link of the machine open, like a tunnel.Dialer.
func (m *machine) keepTunnel(ctx context.Context, identity *pki.Identity, running *hollow.Agent) {
	for delay := time.Duration(0); wait.Sleep(ctx, delay) == nil; {
		delay = 500 * time.Millisecond

		l := m.leader.Load()
		if l == nil || m.isCut.Load() {
			continue
		}

		if !m.serveTunnel(ctx, l, identity, running) {
			identity.ReportRejected()

			delay = 2 * time.Second
		}
	}
}

// serveTunnel returns when the tunnel has ended. It reports whether both sides had accepted it.
func (m *machine) serveTunnel(ctx context.Context, l *leader, identity *pki.Identity, running *hollow.Agent) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	conn, err := shakeHands(ctx, identity, l.identity)
	if err != nil {
		return false
	}

	m.link.Store(&link{leader: l, tls: conn, closed: ctx.Done(), close: cancel})
	defer m.link.Store(nil)

	if m.leader.Load() != l || m.isCut.Load() {
		return true
	}

	ctx = context.WithValue(ctx, tunnelKey{}, &tunnel{machine: m, agent: running.Handler(), close: cancel})
	request := httptest.NewRequestWithContext(ctx, http.MethodGet, "/v1/tunnel", nil)
	request.TLS = &conn

	response := httptest.NewRecorder()
	l.api.ServeHTTP(response, request)

	return response.Code == http.StatusOK
}

// shakeHands returns the server's state of a new TLS connection.
func shakeHands(ctx context.Context, node, server *pki.Identity) (tls.ConnectionState, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()

	ours, theirs := net.Pipe()
	done := make(chan error)

	go func() {
		err := tls.Client(ours, node.ClientTLS()).HandshakeContext(ctx)
		done <- errors.Join(err, ours.Close())
	}()

	conn := tls.Server(theirs, server.ServerTLS())
	err := errors.Join(conn.HandshakeContext(ctx), theirs.Close(), <-done)

	return conn.ConnectionState(), err
}

// RoundTrip sends a request of the server to the agent.
func (t *tunnel) RoundTrip(r *http.Request) (*http.Response, error) {
	response := httptest.NewRecorder()
	t.agent.ServeHTTP(response, r)

	return response.Result(), nil
}

// ServeHTTP sends a request of the agent to the server.
func (m *machine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	open := m.link.Load()
	if open == nil {
		// As long as a connection takes to time out, which also keeps retries cheap.
		_ = wait.Sleep(r.Context(), time.Second)

		http.Error(w, `{"detail":"cannot reach the server"}`, http.StatusServiceUnavailable)

		return
	}

	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()

	go func() {
		select {
		case <-open.closed:
			cancel()
		case <-ctx.Done():
		}
	}()

	r = r.WithContext(ctx)
	r.TLS = &open.tls
	open.leader.api.ServeHTTP(w, r)
}

// isHolder reports whether the machine has the tunnel of its node.
func (m *machine) isHolder() bool {
	l := m.leader.Load()
	if l == nil {
		return false
	}

	opened := l.findTunnel(m.node)

	return opened != nil && opened.machine == m
}

// listRunning returns the host names of the running pods, such as db-0.
func (m *machine) listRunning() (hosts []string) {
	if m.booted == nil {
		return nil
	}

	containers := m.booted.Runtime
	for _, status := range must(containers.List(m.t.Context())) {
		if spec, ok := containers.Container(status.ID); ok && status.State == runtime.Running {
			hosts = append(hosts, spec.Sandbox.Hostname)
		}
	}

	return hosts
}

func (m *machine) String() string { return m.node + " at " + m.self.String() }
