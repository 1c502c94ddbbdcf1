//go:build linux

package machinetest

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestRunbooksOfIdentity follows the runbooks "After a long shutdown" and "A cloned machine".
func TestRunbooksOfIdentity(t *testing.T) {
	t.Parallel()

	c := startClusterWith(t, "identity", 2, 1)
	dir := filepath.Join("/var/lib/clusterd/dev", c.name)
	spare := c.newSpareMachine(t)

	c.must(t, "dev", "node", "stop", "1", "--name", c.name)
	c.must(t, "dev", "server", "stop", "1", "--name", c.name)
	expireCertificate(t, dir+"/s1", dir+"/w1")
	c.must(t, "dev", "up", "--name", c.name, "--nodes", "2")
	spare.follow(t, "After a long shutdown")

	// The machine of w2 boots with a copy of the disk of w1.
	c.stopSupervisor(t, "w2")
	c.must(t, "delete", "node", "w2", "--force")
	spare.run(
		t,
		fmt.Sprintf("cp -a %[1]s/w1/identity %[1]s/w1/cluster.json %[1]s/w2; systemctl restart nodeagent", dir),
	)
	c.waitForOutput(t, string(api.ReasonRefused), "events", "node/w1")
	testkit.Eventually(t, "the clone has exited", func() bool { return len(c.supervisors(t, "w2")) == 0 })

	if health := c.getHealth(t, "w1"); health.Verdict != api.VerdictReady {
		t.Errorf("after the refusal, w1 is %+v, want ready", health)
	}

	spare.follow(t, "A cloned machine")
	spare.follow(t, "Make the copy a new node")
	c.waitForVerdict(t, "w3", api.VerdictReady)

	// The same machine then takes the name w1, whose machine runs without nodeagent.
	c.stopSupervisor(t, "w2")
	c.stopSupervisor(t, "w1")
	spare.run(t, "sed -i s/w3/w1/ /etc/clusterd/nodeagent.hcl; rm -r /var/lib/clusterd/agent/identity")
	spare.follow(t, "Make the copy the node")

	testkit.Eventually(t, "the copy is w1", func() bool {
		return slices.ContainsFunc(c.nodes(t), func(n *api.Node) bool {
			return n.Meta.Name == "w1" && n.Status.Address == spare.address && n.Status.Health.Schedulable()
		})
	})
}

// expireCertificate replaces the certificate of a node by one for the same key that expired last month.
func expireCertificate(t *testing.T, serverDir, nodeDir string) {
	t.Helper()

	check := func(err error) {
		t.Helper()

		if err != nil {
			t.Fatal(err)
		}
	}

	set, err := keys.Load(serverDir + "/keys.json")
	check(err)

	ca, err := tls.X509KeyPair([]byte(set.CA[0].Certificate), []byte(set.CA[0].Key))
	check(err)

	path, _, _ := pki.FilePaths(nodeDir + "/identity")
	saved, err := os.ReadFile(path)
	check(err)

	block, key := pem.Decode(saved)
	leaf, err := x509.ParseCertificate(block.Bytes)
	check(err)

	leaf.NotAfter = time.Now().AddDate(0, -1, 0)
	leaf.NotBefore = leaf.NotAfter.Add(-pki.LeafLifetime)
	block.Bytes, err = x509.CreateCertificate(rand.Reader, leaf, ca.Leaf, leaf.PublicKey, ca.PrivateKey)
	check(err)
	check(os.WriteFile(path, append(pem.EncodeToMemory(block), key...), 0o600))
}

// spareMachine runs the commands of a guide on the machine of w2, whose nodeagent has the name w1.
type spareMachine struct {
	session *guidetest.Session
	paths   *strings.Replacer
	address string
}

// startSpareNodeagent replaces systemctl. Its arguments are the directory of the settings, the run directory
// and the data directory of the cluster, and flags.
const startSpareNodeagent = `#!/bin/sh
set -a; . %[1]s/nodeagent.env
setsid nsenter --net=%[2]s/netns/w2 %[4]s --config %[1]s/nodeagent.hcl --run-dir %[2]s/w2 --data-dir %[3]s/w2 \
	>>%[3]s/logs/w2.log 2>&1 </dev/null &
`

func (c *cluster) newSpareMachine(t *testing.T) spareMachine {
	t.Helper()

	etc := t.TempDir()
	dir := filepath.Join("/var/lib/clusterd/dev", c.name)
	address := c.nodes(t)[1].Status.Address
	server := strings.TrimPrefix(c.clientEnv()["CLUSTERD_ADDR"], "https://")
	command := fmt.Sprintf("%s/nodeagent run --cgroup /clusterd/%s/w2", c.bin, c.name)

	for name, content := range map[string]string{
		"systemctl":     fmt.Sprintf(startSpareNodeagent, etc, "/run/clusterd/dev/"+c.name, dir, command),
		"nodeagent.hcl": fmt.Sprintf("name = \"w1\"\nserver = %q\naddress = %q\n", server, address),
		"nodeagent.env": "",
	} {
		if err := os.WriteFile(filepath.Join(etc, name), []byte(content), 0o700); err != nil {
			t.Fatal(err)
		}
	}

	path := "PATH=" + strings.Join([]string{etc, c.bin, os.Getenv("PATH"), "/usr/sbin"}, ":")

	return spareMachine{
		session: guidetest.NewSession(t, append(slices.Clone(c.env), path)...),
		paths:   strings.NewReplacer("sudo ", "", "/etc/clusterd", etc, "/var/lib/clusterd/agent", dir+"/w2"),
		address: address,
	}
}

func (m spareMachine) run(t *testing.T, script string) {
	t.Helper()
	m.session.Follow(t, []guidetest.Block{{Language: "sh", Text: m.paths.Replace(script)}})
}

// follow runs one section of the runbooks.
func (m spareMachine) follow(t *testing.T, section string) {
	t.Helper()

	var blocks []guidetest.Block

	for _, b := range guidetest.Blocks(t, testkit.Path("docs/guides/troubleshooting.md")) {
		if b.Section == section {
			b.Text = m.paths.Replace(b.Text)
			blocks = append(blocks, b)
		}
	}

	if len(blocks) == 0 {
		t.Fatalf("the runbooks have no commands in the section %q", section)
	}

	m.session.Follow(t, blocks)
}

// stopSupervisor stops the nodeagent of a machine, like systemctl stop.
func (c *cluster) stopSupervisor(t *testing.T, node string) {
	t.Helper()

	endProcesses(t, syscall.SIGTERM, c.supervisors(t, node)...)
}
