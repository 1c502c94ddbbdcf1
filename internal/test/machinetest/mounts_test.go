//go:build linux

package machinetest

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// storage has apps that need storage of their own user. The database uses the mount itself as its data
// directory, like PostgreSQL with its default PGDATA, and requires that nobody else can read it. The
// containers of the other app have different users and share a directory.
const storage = `
resource "clusterd_volume" "pg" {
  name                = "pg"
  size                = "32Mi"
  deletion_protection = false
}

resource "clusterd_volume" "queue" {
  name                = "queue"
  size                = "32Mi"
  deletion_protection = false
}

resource "clusterd_config" "queue" {
  name = "queue"
  data = { "sites/a.conf" = "a", "run.sh" = "replaced" }
}

resource "clusterd_secret" "queue" {
  name    = "queue"
  data_wo = { "tls/key" = "key" }
}

resource "clusterd_app" "pg" {
  name     = "pg"
  image    = "nginx:1.0"
  cpu      = "10m"
  memory   = "32Mi"
  command  = ["sh", "-c", "chmod 700 /var/lib/postgresql/data || exit 1; exec sleep infinity"]
  security = { user = "102:102" }
  mounts   = { "/var/lib/postgresql/data" = { volume = clusterd_volume.pg.name } }
  update   = { healthy_for = "0s" }
  stop     = { grace_period = "1s" }
}

resource "clusterd_app" "queue" {
  name     = "queue"
  image    = "nginx:1.0"
  cpu      = "10m"
  memory   = "64Mi"
  command  = ["sh", "-c", "echo main > /spool/main && exec sleep infinity"]
  security = { user = "103:103" }
  mounts = {
    "/spool"   = { scratch = "8Mi", in_memory = true }
    "/dev/shm" = { scratch = "16Mi", in_memory = true }
    "/queue"   = { volume = clusterd_volume.queue.name, owner = "104:105", mode = "2750" }

    "/etc/nginx"           = { config = clusterd_config.queue.ref, secret = clusterd_secret.queue.ref }
    "/etc/nginx/cache/tmp" = { scratch = "1Mi", in_memory = true }
    "/var/lib"             = { scratch = "1Mi", in_memory = true, read_only = true }
  }
  files = {
    "/etc/nginx/run.sh" = { content = "run", mode = "0555" }
    "/var/lib/a/b"      = { config = clusterd_config.queue.refs["sites/a.conf"] }
  }
  sidecars = {
    log = {
      image    = "nginx:1.0"
      cpu      = "10m"
      memory   = "32Mi"
      command  = ["sh", "-c", "echo log > /spool/log && exec sleep infinity"]
      security = { user = "104:104" }
      mounts = {
        "/spool"     = { scratch = "8Mi", in_memory = true }
        "/etc/nginx" = { config = clusterd_config.queue.ref, mode = "0400" }
      }
    }
  }
  update = { healthy_for = "0s" }
  stop   = { grace_period = "1s" }
}
`

// testStorageOwner checks the owner and the mode of mounts, also after a restart, and mounts of configs and
// secrets.
func testStorageOwner(t *testing.T, c *cluster) {
	m := c.terraform(t, storage)
	m.apply(t)
	m.mustBeEmpty(t)
	check := func(app, path, want string) {
		t.Helper()

		if got := strings.TrimSpace(c.must(t, "exec", "app/"+app, "--", "stat", "-c", "%a %u %g", path)); got != want {
			t.Errorf("%s of %s has mode, user and group %s, want %s", path, app, got, want)
		}
	}

	// The app has no health check, so it is ready before its command has changed the mode.
	checkDatabase := func() {
		t.Helper()

		const path = "/var/lib/postgresql/data"
		c.waitForOutput(t, "700\n", "exec", "app/pg", "--", "stat", "-c", "%a", path)
		check("pg", path, "700 102 102")
	}

	checkDatabase()
	check("queue", "/spool", "777 103 103")
	check("queue", "/queue", "2750 104 105")

	check("queue", "/etc/nginx/sites/a.conf", "444 103 103")
	check("queue", "/etc/nginx/tls/key", "400 103 103")

	const listFiles = "touch /etc/nginx/cache/tmp/new; touch /etc/nginx/new /var/lib/new 2>/dev/null; " +
		"for f in $(find /etc/nginx /var/lib -type f | sort); do echo $f=$(cat $f); done"

	c.waitForOutput(t, "/etc/nginx/cache/tmp/new=\n/etc/nginx/run.sh=run\n/etc/nginx/sites/a.conf=a\n"+
		"/etc/nginx/tls/key=key\n/var/lib/a/b=a\n", "exec", "app/queue", "--", "sh", "-c", listFiles)
	c.waitForOutput(t, "areplaced",
		"exec", "app/queue", "-c", "log", "--", "cat", "/etc/nginx/sites/a.conf", "/etc/nginx/run.sh")

	for _, path := range []string{"/spool", "/dev/shm", "/etc/nginx"} {
		got := strings.TrimSpace(c.must(t, "exec", "app/queue", "--", "stat", "-f", "-c", "%T", path))
		if got != "tmpfs" {
			t.Errorf("the file system of %s is %s, want tmpfs", path, got)
		}
	}

	c.must(t, "restart", "app/pg")
	checkDatabase()

	if p := c.pods(t, "pg"); len(p) == 0 || p[0].Status.Containers[api.MainContainer].Restarts > 0 {
		t.Errorf("the database does not start at once after a restart: %+v", p)
	}

	m.must(t, "destroy", "-auto-approve", "-no-color")
}
