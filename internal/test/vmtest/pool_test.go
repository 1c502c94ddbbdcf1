//go:build long && linux

package main

import (
	"cmp"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// labSite is where the user's computer serves a signed repository to the machines.
const labSite = "10.0.1.254:8080"

const poolConfig = `
resource "clusterd_node_pool" "spot" {
  name      = "spot"
  max_nodes = 2
}

resource "clusterd_join" "spot" {
  pool           = clusterd_node_pool.spot.name
  repository_url = "http://` + labSite + `/apt"
  repository_key = filebase64("../site/clusterd.gpg")
}

# The image of Debian 13 has no cloud-init, which would run this script.
output "script" {
  value     = clusterd_join.spot.user_data
  sensitive = true
}
`

// testPoolJoin replaces the second machine by a bare one with the same address and the user data of a pool.
func (l *lab) testPoolJoin(t *testing.T) {
	if err := cmp.Or(l.m2.resetDisk(), l.m2.boot(t.Context())); err != nil {
		t.Fatal(err)
	}

	l.serveRepository(t)
	l.write(t, "home/pool.tf", poolConfig)
	l.must(t, "clusterd delete node m2; terraform apply")

	script, err := l.command(t, "terraform output -raw script").Output() // must would log the token
	if err != nil {
		t.Fatal(err)
	}

	// As in the images of some clouds, apt leaves out recommended packages. The data disk is not mounted yet.
	runOn(t, l.m2, `echo 'APT::Install-Recommends "false";' >/etc/apt/apt.conf.d/00InstallRecommends
mkdir /srv/data
echo '/srv/data /var/lib/clusterd none bind,nofail' >>/etc/fstab
systemctl daemon-reload`)

	runOn(t, l.m2, string(script))
	l.await(t, "clusterd get nodes | grep ^spot- | grep -w ready")
	l.must(t, "terraform plan -no-color", "No changes")
	runOn(t, l.m2, "restic version; test -s /srv/data/agent/cluster.json")

	// Google Cloud runs the script at each boot.
	runOn(t, l.m2, "echo '# a line of the owner' >>/etc/clusterd/nodeagent.hcl")
	checkUnchanged(t, l.m2, listState+listProcesses, func() {
		if out := runOn(t, l.m2, string(script)); !strings.Contains(out, "already joined") {
			t.Errorf("the second run prints %q, want that the machine has already joined", out)
		}
	})
}

// serveRepository serves the packages of the last build at labSite, until the test ends.
func (l *lab) serveRepository(t *testing.T) {
	l.must(t, "mkdir -p ../site/apt/pool; cp ../dist/*.deb ../site/apt/pool")

	if err := l.m2.signingKey().Create("rsa2048"); err != nil {
		t.Fatal(err)
	}

	if err := l.m2.runScript(t.Context(), testkit.Path("packaging/release/index"), l.path("site")); err != nil {
		t.Fatal(err)
	}

	// The emulated clock may fall behind that of the host, and apt refuses a signature from the future.
	runOn(t, l.m2, "until [ $(date +%s) -gt "+strings.TrimSpace(l.must(t, "date +%s"))+" ]; do sleep 1; done")

	listener, err := net.Listen("tcp", labSite)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { listener.Close() })

	go func() { _ = http.Serve(listener, http.FileServer(http.Dir(l.path("site")))) }()
}

// testPoolShutdown ends the machine as a cloud does. systemd must keep the app's only pod, the agent and the network
// running until the replacement is ready.
func (l *lab) testPoolShutdown(t *testing.T) {
	l.must(t, "clusterd node drain m1; clusterd node undrain m1")
	l.await(t, runsOn("spot")+"; "+fetchPage)

	l.checkNoRequestFails(t, fetchPage, func() {
		_, _ = l.m2.run(t.Context(), "systemctl poweroff") // the connection may end before the command

		l.await(t, "test ! -e "+l.m2.path("pid")) // qemu removes the file when it ends
	})

	l.must(t, runsOn("m1"))
	l.await(t, "clusterd get nodes | grep ^spot- | grep -wE 'dead|left'")
	l.must(t, "clusterd status")
}
