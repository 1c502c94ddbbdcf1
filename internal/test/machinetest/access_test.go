//go:build linux

package machinetest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

// formatAccessModule returns the app db behind a route, two clients on each node, and a job that
// connects as soon as it starts.
func formatAccessModule(from, outside string) string {
	return formatServedApp("db", "nginx:1.0", 1, 30070, fmt.Sprintf("access = { from = [%s], to = [] }", from)) +
		fmt.Sprintf(`
resource "clusterd_network" "cluster" {
  dns = { "example.test" = ["127.0.0.1:8600"] }
}

resource "clusterd_route" "db" {
  name    = "db"
  hosts   = ["db.example.test"]
  service = clusterd_service.db.name
  http    = "only"
}

resource "clusterd_app" "client" {
  for_each = { friend = ["db", "nodes:80", "api.example.test"], stranger = null }
  name     = each.key
  image    = "nginx:1.0"
  per_node = true
  memory   = "32Mi"
  ports    = { http = 80 }
  health   = { http = "/", interval = "500ms", timeout = "10s" }
  access   = { to = each.value }
}

resource "clusterd_job" "early" {
  name    = "early"
  image   = "nginx:1.0"
  memory  = "32Mi"
  retries = 0
  access  = { to = ["db"] }
  command = ["bash", "-c", ":"]
  init = [{ name = "connect", command = ["bash", "-c", <<-EOT
    for to in %s/8080 ${clusterd_service.db.virtual_ip}/80; do
      [[ $( (: </dev/tcp/$to) 2>&1 ) == *refused* ]] || exit 1
    done
  EOT
  ] }]
}
`, outside)
}

// TestAccess checks access rules from HCL to the kernel and the edge, also without a server.
// Package nodeagent/network/access has the tests of all types of entries.
func TestAccess(t *testing.T) {
	t.Parallel()

	c := startClusterWith(t, "access", 2, 1)
	c.loadImages(t, "nginx-1.0")
	outside := c.machine(t, "s1")
	outsideAddress := c.serverAddress(t, "s1")
	outside.Serve(t, "outside", 8080)
	m := c.terraform(t, formatAccessModule(`"friend", "outside"`, outsideAddress))
	m.apply(t)

	db := c.pods(t, "db")[0]
	nodes := c.nodes(t)
	before := c.pids(t, "db")
	service := get(t, c, api.Services)[0].Effective.IP + ":80"
	friends := c.enterPods(t, "friend")
	strangers := c.enterPods(t, "stranger")
	check := func(isOutsideAllowed bool) {
		t.Helper()

		for _, n := range nodes {
			name := n.Meta.Name
			address := n.Status.Address
			waitForAccess(t, true, friends[name], service)
			waitForAccess(t, true, friends[name], address+":80")
			waitForAccess(t, isOutsideAllowed, outside, address+":80")
			waitForAccess(t, isOutsideAllowed, outside, address+":30070")

			for _, stranger := range strangers {
				for _, to := range []string{service, db.Status.IP + ":80", address + ":80", address + ":30070"} {
					waitForAccess(t, false, stranger, to)
				}
			}
		}
	}

	check(true)

	waitForAccess(t, false, friends["w1"], outsideAddress+":8080")
	resolveAlias(t, c.machine(t, "w1"), friends["w1"], "API.example.test.", outsideAddress)

	if _, _, err := friends["w1"].Ask("tcp", outsideAddress+":8080", time.Minute); err != nil {
		t.Errorf("connection to a name in access.to: %v", err)
	}

	for command, want := range map[string]string{
		"why service/db --from app/stranger --port 80": `from = ["friend", "outside", "stranger:80"]`,
		"why friend --to " + db.Status.IP:              "to app/default/db are allowed",
		"why job/early --to example.com:443":           `access = { to = ["db", "example.com:443"] }`,
		"export hcl":                                   "to = []",
	} {
		if out := c.must(t, strings.Fields(command)...); !strings.Contains(joinLines(out), want) {
			t.Errorf("clusterd %s does not print %s:\n%s", command, want, out)
		}
	}

	m.write(t, formatAccessModule(`"friend", "198.18.0.0/15"`, outsideAddress))
	m.apply(t)
	check(false)
	m.mustBeEmpty(t)

	if now := c.pids(t, "db"); !maps.Equal(now, before) {
		t.Errorf("the change of access has restarted a pod: had %v, got %v", before, now)
	}

	// Without a server, one node reboots and the agent of the other one is killed.
	other := map[string]string{"w1": "w2", "w2": "w1"}[db.Spec.Node]
	c.must(t, "dev", "server", "stop", "1", "--name", c.name)
	c.killAgent(t, other)
	check(false)
	c.must(t, "dev", "node", "stop", db.Spec.Node, "--name", c.name)
	c.must(t, "dev", "node", "start", db.Spec.Node, "--name", c.name)
	waitForAccess(t, true, friends[other], service)
	waitForAccess(t, false, strangers[other], service)

	for _, port := range []string{":80", ":30070"} {
		waitForAccess(t, false, outside, nodeAddress(nodes, db.Spec.Node)+port)
	}
}

// enterPods returns the networks of an app's pods, by node.
func (c *cluster) enterPods(t *testing.T, app string) map[string]*networktest.Machine {
	pods := map[string]*networktest.Machine{}
	for _, p := range c.pods(t, app) {
		m := networktest.At(t, fmt.Sprintf("/proc/%d/ns/net", p.Status.Containers[api.MainContainer].PID))
		m.Name = app + " on " + p.Spec.Node
		pods[p.Spec.Node] = m
	}

	return pods
}

// waitForAccess waits until a request is answered, or until the kernel or the edge refuses it.
func waitForAccess(t *testing.T, isAllowed bool, from *networktest.Machine, to string) {
	t.Helper()

	var last any
	defer func() {
		if t.Failed() {
			t.Logf("last result from %s to %s: %v", from.Name, to, last)
		}
	}()

	testkit.Eventually(t, fmt.Sprintf("access from %s to %s is %t", from.Name, to, isAllowed), func() bool {
		conn, err := from.Dial("tcp", to, 3*time.Second)
		if err != nil {
			last = err
			return !isAllowed && errors.Is(err, syscall.ECONNREFUSED)
		}
		defer conn.Close()

		conn.SetDeadline(time.Now().Add(10 * time.Second))
		fmt.Fprint(conn, "HEAD / HTTP/1.1\r\nHost: db.example.test\r\n\r\n")

		r, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			last = err
			return false
		}

		last = r.Status

		return r.StatusCode == map[bool]int{true: http.StatusOK, false: http.StatusForbidden}[isAllowed]
	})
}

// resolveAlias lets a pod resolve a name. An upstream on its node answers with a CNAME and its address.
func resolveAlias(t *testing.T, node, pod *networktest.Machine, name, address string) {
	t.Helper()

	var socket net.PacketConn
	var err error
	node.Do(func() { socket, err = net.ListenPacket("udp", "127.0.0.1:8600") })

	if err != nil {
		t.Fatal(err)
	}

	defer socket.Close()

	answer := dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		reply := new(dns.Msg).SetReply(q)
		alias, _ := dns.NewRR(name + " 0 CNAME cdn.test.")
		target, _ := dns.NewRR("cdn.test. 0 A " + address)
		reply.Answer = []dns.RR{alias, target}
		_ = w.WriteMsg(reply) // the lookup fails without it
	})
	go func() { _ = dns.ActivateAndServe(nil, socket, answer) }() // ends when the socket is closed

	resolver := net.Resolver{
		PreferGo: true,
		Dial: func(_ context.Context, network, _ string) (net.Conn, error) {
			return pod.Dial(network, "169.254.1.1:53", time.Minute)
		},
	}
	testkit.EventuallyNoError(t, "the pod resolves "+name, func() error { // resolvers give up after seconds
		_, err := resolver.LookupIP(t.Context(), "ip4", name)
		return err
	})
}
