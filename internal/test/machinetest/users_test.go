//go:build linux

package machinetest

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

const usersModule = `
resource "clusterd_namespace" "team" {
  name   = "team"
  allow  = { host_users = true, nodes_without_user_namespaces = false }
}

resource "clusterd_volume" "db" {
  name                = "db"
  namespace           = clusterd_namespace.team.name
  size                = "128Mi"
  deletion_protection = false
}

resource "clusterd_app" "db" {
  name       = "db"
  namespace  = clusterd_namespace.team.name
  image      = "postgres:15"
  cpu        = "10m"
  memory     = "256Mi"
  host_users = %t
  update     = { healthy_for = "0s", strategy = "recreate" }
  env        = { POSTGRES_PASSWORD = "unused" }
  mounts     = { "/var/lib/postgresql/data" = { volume = clusterd_volume.db.name } }
}

resource "clusterd_app" "reader" {
  name       = "reader"
  namespace  = clusterd_namespace.team.name
  image      = "nginx:1.0"
  command    = ["sleep", "infinity"]
  cpu        = "10m"
  memory     = "32Mi"
  security   = { user = "1234:4321", read_only_root = true }
  identities = { vault = { audience = "vault" } }
  init       = [{ name = "early", command = ["grep", "-q", "^eyJ", "/run/clusterd/identity/vault"], cpu = "10m" }]
  update     = { healthy_for = "0s" }
  stop       = { grace_period = "1s" }
}

resource "clusterd_app" "other" {
  for_each  = { web = "nginx:1.0", apt = "apt:12" }
  name      = each.key
  namespace = clusterd_namespace.team.name
  image     = each.value
  cpu       = "10m"
  update    = { healthy_for = "0s" }
  stop      = { grace_period = "1s" }
}
`

// TestUserNamespaces checks that root in a pod is not root on the node, and that common programs work anyway.
// The database is created without a user namespace.
func TestUserNamespaces(t *testing.T) {
	t.Parallel()

	c := startClusterWith(t, "users", 1, 1)
	c.loadImages(t, "nginx-1.0", "postgres-15", "apt-12")

	expect := func(app, script, want string) {
		t.Helper()

		testkit.EventuallyNoError(t, app+" prints "+want, func() error {
			if out := c.try("-n", "team", "exec", "app/"+app, "--", "sh", "-c", script); !strings.Contains(out, want) {
				return errors.New(out)
			}

			return nil
		})
	}

	const psql = "psql -h /tmp -U postgres -Atc "

	team := c.terraform(t, fmt.Sprintf(usersModule, true))
	team.apply(t)
	expect("db", psql+`"create table if not exists t as select 'old' v; select v from t"`, "old")
	expect("web", "wget -qO- http://127.0.0.1/", "nginx 1.0")
	expect("web", "stat -c 'user %u.' /proc/1", "user 0.")
	expect("web", "echo 192.0.2.8 mail >>/etc/hosts && tail -n 1 /etc/hosts", "192.0.2.8 mail")
	expect("web", "cd /dev; dd if=zero of=termination-log bs=1M count=9 2>&1; : >termination-log", "No space left")
	expect("apt", "apt-get install -y /opt/hello.deb && hello", "hello from www-data")

	t.Run("identity", func(t *testing.T) { testIdentityFiles(t, c) })

	if got := c.findNodeUsers(t)["db"]; got != 102 {
		t.Errorf("with host_users, PostgreSQL is user %d of the node, want 102", got)
	}

	team.write(t, fmt.Sprintf(usersModule, false))
	team.apply(t)
	expect("db", psql+`"insert into t values ('new'); select min(v) || max(v) from t"`, "newold")

	users := c.findNodeUsers(t)
	ranges := map[uint32]bool{users["db"] - 102: true, users["web"]: true, users["apt"]: true}

	if len(ranges) != 3 || min(users["db"], users["web"], users["apt"]) < 1<<30 {
		t.Errorf("the users on the node are %v, want a range above 2^30 for each pod", users)
	}

	if out := c.must(t, "describe", "node/"+c.nodes(t)[0].Meta.Name); !strings.Contains(out, "has a user namespace") {
		t.Errorf("describe does not mention user namespaces:\n%s", out)
	}
}

// testIdentityFiles checks that a user other than root reads its token from a read-only directory in memory, and
// that it can reach the API.
func testIdentityFiles(t *testing.T, c *cluster) {
	server := strings.Replace(getIn(t, c, api.Servers, "")[0].Spec.Address, ":", "/", 1)

	for script, want := range map[string]string{
		"head -c 3 vault":                        "eyJ",
		"head -n 1 ca.crt":                       "BEGIN CERTIFICATE",
		"stat -f -c %T .":                        "tmpfs",
		"touch other 2>&1 || true":               "Read-only file system",
		": </dev/tcp/" + server + " && echo yes": "yes",
	} {
		got := c.must(t, "-n", "team", "exec", "app/reader", "--", "bash", "-c", "cd "+api.IdentityDir+" && "+script)
		if !strings.Contains(got, want) {
			t.Errorf("%s printed %q, want %q", script, got, want)
		}
	}
}

// findNodeUsers returns the user that the main container of each app in the namespace team has on the node.
func (c *cluster) findNodeUsers(t *testing.T) map[string]uint32 {
	t.Helper()

	users := map[string]uint32{}

	for _, pod := range getIn(t, c, api.Pods, "team") {
		if !pod.Status.Ready {
			continue
		}

		process, err := os.Stat(fmt.Sprint("/proc/", pod.Status.Containers[api.MainContainer].PID))
		if err != nil {
			t.Fatal(err)
		}

		users[pod.Spec.App] = process.Sys().(*syscall.Stat_t).Uid
	}

	return users
}
