package etcdtest

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/embed"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// memberEnv is the environment variable with the configuration of a member, in the process
// that runs it.
const memberEnv = "CLUSTERD_TEST_ETCD"

// Members is an etcd cluster whose members are separate processes.
type Members struct {
	Endpoints []string

	t       testing.TB
	members []*member
}

// member is the configuration of a member, which stays the same after a restart.
type member struct {
	Name, Dir, Client, Peer string
	All                     string // name=peer of all members
	ElectionTimeout         time.Duration

	process *exec.Cmd
	stdout  *bufio.Reader
	stderr  *strings.Builder
}

// Serve must be called in TestMain by packages that use StartMembers. It does not return in
// the process of a member.
func Serve() {
	conf := os.Getenv(memberEnv)
	if conf == "" {
		return
	}

	if err := serve(conf); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}

	os.Exit(1)
}

// serve runs a member, and prints a line when it is ready.
func serve(conf string) error {
	var m member
	if err := json.Unmarshal([]byte(conf), &m); err != nil {
		return err
	}

	cfg := config(m.Dir)
	cfg.Name = m.Name
	cfg.InitialCluster = m.All
	cfg.ElectionMs = uint(m.ElectionTimeout.Milliseconds())
	cfg.ListenPeerUrls = loopback(m.Peer)
	cfg.AdvertisePeerUrls = loopback(m.Peer)
	cfg.ListenClientUrls = loopback(m.Client)
	cfg.AdvertiseClientUrls = loopback(m.Client)

	etcd, err := embed.StartEtcd(cfg)
	if err != nil {
		return err
	}

	select {
	case <-etcd.Server.ReadyNotify():
		fmt.Println("ready")
	case err := <-etcd.Err():
		return err
	}

	return <-etcd.Err()
}

// StartMembers starts an etcd with n members, which replace a killed leader within seconds. TestMain
// must call Serve.
func StartMembers(t testing.TB, n int) *Members {
	t.Helper()
	return startMembers(t, n, time.Second)
}

// StartStableMembers is StartMembers for tests that kill no member, and expect every request to
// succeed. The leader stays although a busy machine pauses it for seconds.
func StartStableMembers(t testing.TB, n int) *Members {
	t.Helper()
	return startMembers(t, n, 10*time.Second)
}

func startMembers(t testing.TB, n int, electionTimeout time.Duration) *Members {
	t.Helper()

	c := &Members{t: t}

	var peers []string

	for i := range n {
		m := &member{
			Name:            fmt.Sprint("etcd", i),
			Dir:             t.TempDir(),
			Client:          testkit.FreeAddress(t),
			Peer:            testkit.FreeAddress(t),
			ElectionTimeout: electionTimeout,
		}
		c.members = append(c.members, m)
		c.Endpoints = append(c.Endpoints, "http://"+m.Client)
		peers = append(peers, m.Name+"=http://"+m.Peer)
	}

	// A member is ready only when a majority runs, so start all before waiting for one.
	for _, m := range c.members {
		m.All = strings.Join(peers, ",")
		m.launch(t)
	}

	for _, m := range c.members {
		m.waitUntilReady(t)
	}

	return c
}

// Start restarts a killed member, and waits until it is ready.
func (c *Members) Start(i int) {
	c.t.Helper()
	c.members[i].launch(c.t)
	c.members[i].waitUntilReady(c.t)
}

// launch starts the process of a member, which is killed at the end of the test.
func (m *member) launch(t testing.TB) {
	t.Helper()

	conf, err := json.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}

	cmd, err := testkit.SelfCommand(memberEnv, string(conf))
	if err != nil {
		t.Fatal(err)
	}

	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}

	m.stdout = bufio.NewReader(stdout)
	m.stderr = &strings.Builder{}
	cmd.Stderr = m.stderr

	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	m.process = cmd
	t.Cleanup(m.kill)
}

func (m *member) waitUntilReady(t testing.TB) {
	t.Helper()

	if _, err := m.stdout.ReadString('\n'); err != nil {
		// kill waits for the process. Only then is stderr complete and safe to read.
		m.kill()
		t.Fatalf("%s did not start: %s", m.Name, m.stderr)
	}
}

// Kill kills a member with SIGKILL.
func (c *Members) Kill(i int) { c.members[i].kill() }

func (m *member) kill() {
	if m.process.ProcessState == nil {
		_ = m.process.Process.Kill() // it may have exited
		_ = m.process.Wait()         // reports the signal
	}
}
