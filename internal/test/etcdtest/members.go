package etcdtest

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/etcd/server/v3/embed"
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

	process *exec.Cmd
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
	cfg.ListenPeerUrls = loopback(m.Peer)
	cfg.AdvertisePeerUrls = loopback(m.Peer)
	cfg.ListenClientUrls = loopback(m.Client)
	cfg.AdvertiseClientUrls = loopback(m.Client)

	e, err := embed.StartEtcd(cfg)
	if err != nil {
		return err
	}

	select {
	case <-e.Server.ReadyNotify():
		fmt.Println("ready")
	case err := <-e.Err():
		return err
	}

	return <-e.Err()
}

// StartMembers starts an etcd with n members. TestMain must call Serve.
func StartMembers(t testing.TB, n int) *Members {
	t.Helper()

	c := &Members{t: t}
	var all []string
	for i, addr := range freePorts(t, 2*n) {
		if i%2 == 1 {
			m := c.members[i/2]
			m.Peer = addr
			all = append(all, m.Name+"=http://"+addr)
			continue
		}

		c.members = append(c.members, &member{Name: fmt.Sprint("etcd", i/2), Dir: t.TempDir(), Client: addr})
		c.Endpoints = append(c.Endpoints, "http://"+addr)
	}

	for i := range c.members {
		c.members[i].All = strings.Join(all, ",")
		defer c.launch(i)()
	}

	return c
}

// Start restarts a killed member, and waits until it is ready.
func (c *Members) Start(i int) {
	c.t.Helper()
	c.launch(i)()
}

// launch starts a member without waiting, because it needs others to become ready. await
// waits.
func (c *Members) launch(i int) (await func()) {
	t := c.t
	m := c.members[i]
	t.Helper()

	conf, err := json.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}

	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	cmd := exec.Command(self)
	var stderr strings.Builder
	cmd.Env = append(os.Environ(), memberEnv+"="+string(conf))
	cmd.Stderr = &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // ends with the test

	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}

	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	m.process = cmd
	t.Cleanup(func() { m.kill(cmd) })

	return func() {
		t.Helper()

		if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
			m.kill(cmd)
			t.Fatalf("%s did not start: %s", m.Name, stderr.String())
		}
	}
}

// Kill kills a member with SIGKILL.
func (c *Members) Kill(i int) {
	m := c.members[i]
	m.kill(m.process)
}

func (m *member) kill(cmd *exec.Cmd) {
	if cmd.ProcessState == nil {
		cmd.Process.Kill()
		cmd.Wait()
	}
}

// freePorts returns unused addresses on loopback.
func freePorts(t testing.TB, n int) (addrs []string) {
	t.Helper()

	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close() // keep all ports until the end, so that they differ
		addrs = append(addrs, l.Addr().String())
	}

	return addrs
}
