//go:build linux

package machinetest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// sharing has two apps with different users that write to one volume. The replicas of site have one of its
// directories, which starts with files of the image. admin has all of it.
const sharing = `
resource "clusterd_volume" "files" {
  name                = "files"
  size                = "32Mi"
  writers             = "node"
  deletion_protection = false
  # node
}

resource "clusterd_app" "site" {
  name     = "site"
  image    = "nginx:1.0"
  replicas = 2
  cpu      = "10m"
  memory   = "32Mi"
  command  = ["sh", "-c", "cd /etc/nginx; (test -s nginx.conf && echo site || echo empty) >> log; exec sleep infinity"]
  mounts   = { "/etc/nginx" = { volume = clusterd_volume.files.name, path = "site/conf", from_image = true } }
  stop     = { grace_period = "1s" }
  update   = { healthy_for = "0s" }
}

resource "clusterd_app" "admin" {
  name     = "admin"
  image    = "nginx:1.0"
  cpu      = "10m"
  memory   = "32Mi"
  command  = ["sh", "-c", "echo admin > /files/note && exec sleep infinity"]
  security = { user = "103:103" }
  mounts   = { "/files" = { volume = clusterd_volume.files.name } }
  stop     = { grace_period = "1s" }
  update   = { healthy_for = "0s" }
}
`

// testSharedVolume checks that two apps write to one volume, that a link in place of a mounted directory leads
// no pod to the node, and that both apps follow when the volume moves.
func testSharedVolume(t *testing.T, c *cluster) {
	m := c.terraform(t, sharing)
	m.apply(t)
	m.mustBeEmpty(t)

	asAdmin := func(script string) []string { return []string{"exec", "app/admin", "--", "sh", "-c", script} }
	waitForFiles := func(want, files string) {
		t.Helper()

		testkit.EventuallyNoError(t, "admin reads "+files, func() error {
			if got := c.try(asAdmin("cd /files && cat " + files)...); got != want {
				return fmt.Errorf("got %q, want %q", got, want)
			}

			return nil
		})
	}

	waitForFiles("admin\nsite\nsite\n", "note site/conf/log")

	if got := strings.TrimSpace(c.must(t, asAdmin("stat -c '%a %u' /files")...)); got != "777 0" {
		t.Errorf("the volume has the mode and owner %s, want 777 0, whoever starts first", got)
	}

	c.must(t, asAdmin("mv /files/site /files/kept && ln -s /etc /files/site")...)
	c.must(t, "delete", "pod/"+c.pods(t, "site")[0].Meta.Name)
	c.waitForOutput(t, "is a symbolic link or a file in volume files", "events", "app/site")

	c.must(t, asAdmin("rm /files/site && mv /files/kept /files/site")...)
	waitForFiles("site\nsite\nsite\n", "site/conf/log")

	// Without the record of the copy, the empty directory would get the files of the image again.
	c.must(t, "exec", "app/site", "--", "sh", "-c", "rm -r /etc/nginx/*")
	c.must(t, asAdmin("echo kept > /files/kept")...)

	target := "w1"
	if c.pods(t, "admin")[0].Spec.Node == target {
		target = "w2"
	}

	m.write(t, strings.Replace(sharing, "# node", `node = "`+target+`"`, 1))
	m.apply(t)
	waitForFiles("kept\nempty\nempty\n", "kept site/conf/log")

	for _, p := range append(c.pods(t, "site"), c.pods(t, "admin")...) {
		if p.Spec.Node != target && !p.Status.Phase.HasEnded() {
			t.Errorf("pod %s is on node %s, want %s", p.Meta.Name, p.Spec.Node, target)
		}
	}

	m.destroy(t)
}
