//go:build linux

package machinetest

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/s3test"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// personalData is in production's database, and must not reach a preview.
const personalData = "jane.doe.7f3a"

// migratedDatabase is the module postgres with the migrations of Django. The verbs are the source of the module, the
// namespace, further variables, and the apps of Django.
const migratedDatabase = `
module "db" {
  source              = %q
  namespace           = %s
  name                = "db"
  cpu                 = "50m"
  storage             = "256Mi"
  deletion_protection = false
  %s
}

resource "clusterd_job" "migrate" {
  namespace = %[2]s
  name      = "migrate"
  image     = "django:3"
  cpu       = "20m"
  command   = ["python3", "-m", "django", "migrate", "--settings", "settings", "--pythonpath", "/srv"]
  env       = { PGHOST = module.db.host, PGUSER = module.db.user }
  secrets   = { PGPASSWORD = module.db.password }
  files = { "/srv/settings.py" = { content = <<-EOT
    SECRET_KEY = "test"
    DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "app"}}
    INSTALLED_APPS = ["django.contrib." + name for name in "%[4]s".split()]
  EOT
  } }
}
`

// djangoColumns is share.columns for the apps contenttypes and auth.
const djangoColumns = `{
    django_migrations          = ["id", "app", "name", "applied"]
    django_content_type        = ["id", "app_label", "model"]
    auth_permission            = ["id", "name", "content_type_id", "codename"]
    auth_group                 = ["id", "name"]
    auth_group_permissions     = ["id", "group_id", "permission_id"]
    auth_user_groups           = ["id", "user_id", "group_id"]
    auth_user_user_permissions = ["id", "user_id", "permission_id"]
    auth_user = [
      "id", "password", "last_login", "is_superuser", "username", "first_name", "last_name", "email", "is_staff",
      "is_active", "date_joined",
    ]
  }`

// copyTest is a cluster with production in the default namespace on w1, and a preview on w2.
type copyTest struct {
	poweredCluster
	s3         *s3test.Server
	production *module
	previewer  *cluster // has the token of a pull request
}

// TestPreviewStartsFromAnonymizedProduction lets a preview rehearse a migration on production's data, after a command
// that fails, and a power cut during one that works.
func TestPreviewStartsFromAnonymizedProduction(t *testing.T) {
	t.Parallel()
	testkit.Require(t, testkit.Program("restic"))

	c := startCopyTest(t)
	original := c.hashPasswords(t, api.DefaultNamespace)

	t.Log("the command fails, and prints the data")

	preview := c.previewer.terraform(t, formatPreview("1h"))

	out, code := preview.run(t, "apply", "-auto-approve", "-no-color")
	said := strings.Join(strings.Fields(out), " ")

	if code == 0 || !strings.Contains(said, "anonymizes it has failed") || strings.Contains(said, personalData) {
		t.Fatalf("got exit code %d, want a failure with its cause and without the data:\n%s", code, out)
	}

	if got := c.must(t, "logs", "pod/"+c.findFailedPod(t)); !strings.Contains(got, personalData) {
		t.Errorf("the owner got the log %q, want the output of the command", got)
	}

	c.waitForImages(t, 0)
	c.checkNoLeak(t)

	t.Log("the owner corrects the command, and the power fails while it runs")
	c.share(t, "DO $$ BEGIN UPDATE auth_user SET username = id, email = ''; END $$; SELECT pg_sleep(5);")

	first := c.waitForCommand(t, "")
	c.powerOff(t, "w2")
	c.powerOn(t, "w2")
	c.waitForCommand(t, first)

	testkit.Eventually(t, "the copy has data", func() bool { return c.getCopy(t).Status.Data.HasExisted() })

	if events := c.must(t, "describe", "volume", "db-data-0"); strings.Count(events, "was anonymized for") != 1 {
		t.Errorf("want one anonymized copy, from another attempt than %s:\n%s", first, events)
	}

	preview.apply(t)

	const rehearsed = "SELECT (SELECT count(*) FROM auth_user WHERE email = ''), (SELECT count(*) FROM django_session)"
	if got := c.query(t, "shop-pr-7", rehearsed); got != "500|0" {
		t.Errorf("got %q, want 500 anonymized users, and the table of the new migration", got)
	}

	c.waitForImages(t, 1)
	c.checkNoLeak(t, original...)

	t.Log("each way to refresh it ends with the migration")

	latest := strings.Fields(strings.Split(c.must(t, "volume", "backups", "db-data-0"), "\n")[1])[0]
	refreshed := func(expiry string) string {
		return strings.Replace(formatPreview(expiry), `db-data-0" }`, `db-data-0", at = "`+latest+`" }`, 1)
	}

	for _, refresh := range []func(){
		func() { c.previewer.must(t, "volume", "refresh", "db-data-0", "-n", "shop-pr-7") },
		func() { preview.write(t, refreshed("1h")); preview.apply(t) },
	} {
		c.query(t, "shop-pr-7", "DELETE FROM auth_user")
		refresh()

		if got := c.query(t, "shop-pr-7", rehearsed); got != "500|0" {
			t.Errorf("got %q after a refresh, want production's users, and the table of the new migration", got)
		}
	}

	t.Log("the preview expires")
	preview.write(t, refreshed("1m"))
	preview.apply(t)

	time.Sleep(time.Minute) // the shortest expiry would use up the wait
	testkit.Eventually(t, "the preview is gone", func() bool {
		return !strings.Contains(c.must(t, "get", "namespaces"), "shop-pr-7")
	})
	c.waitForImages(t, 0)
}

func startCopyTest(t *testing.T) *copyTest {
	c := &copyTest{}
	c.cluster = startClusterWith(t, "copy", 2, 1)
	c.disks = map[string]string{"w2": c.addDisk(t, "w2")}
	c.loadImages(t, "postgres-15", "django-3")
	c.s3 = s3test.StartAt(t, findOwnAddress(t, c.serverAddress(t, "s1")))
	c.putSecret(t, "backup", s3test.Secret("production"))

	c.production = c.terraform(t, c.formatProduction("SELECT email::int FROM auth_user;"))
	c.production.apply(t)
	c.query(t, api.DefaultNamespace, `INSERT INTO auth_user (username, email, password, first_name, last_name,
		is_superuser, is_staff, is_active, date_joined)
		SELECT '`+personalData+`' || n, '`+personalData+`@example.com', '', '', '', false, false, true, now()
		FROM generate_series(1, 500) n; ANALYZE`)
	c.must(t, "volume", "backup", "db-data-0")

	token := strings.TrimSpace(c.must(t, "token", "create", "--role", "shop-pr-*/deployer", "--ttl", "1h"))
	c.previewer = &cluster{name: c.name, bin: c.bin, env: append(slices.Clone(c.env), "CLUSTERD_TOKEN="+token)}

	return c
}

func (c *copyTest) formatProduction(sql string) string {
	variables := fmt.Sprintf(`node = "w1"
  backup = { to = %q, secret = { name = "backup" }, schedule = "@yearly", max_freeze = "1m" }
  share  = { with = ["shop-pr-*"], anonymize = %q, columns = %s }`, c.s3.Location("prod"), sql, djangoColumns)

	return `
resource "clusterd_node" "w2" {
  name   = "w2"
  labels = { use = "previews" }
}

resource "clusterd_namespace" "previews" {
  name     = "shop-pr"
  quota    = { cpu = 1, memory = "1Gi", storage = "1Gi" }
  previews = {}
}
` + fmt.Sprintf(migratedDatabase, testkit.Path("examples/modules/postgres"), `"default"`,
		variables, "contenttypes auth")
}

// formatPreview declares no node for the volume, so it is the app that must report a failed copy.
func formatPreview(expiry string) string {
	const variables = `from = { backup_of = "default/db-data-0" }
  placement = { require = { use = "previews" } }`

	return fmt.Sprintf(`
resource "clusterd_namespace" "this" {
  name          = "shop-pr-7"
  preview_of    = "shop-pr"
  expires_after = %q
}
`, expiry) + fmt.Sprintf(migratedDatabase, testkit.Path("examples/modules/postgres"),
		"clusterd_namespace.this.name", variables, "contenttypes auth sessions")
}

func (c *copyTest) share(t *testing.T, sql string) {
	c.production.write(t, c.formatProduction(sql))
	c.production.apply(t)
}

func (c *copyTest) query(t *testing.T, namespace, sql string) string {
	t.Helper()

	return strings.TrimSpace(c.must(t, "exec", "-n", namespace, "app/db", "--",
		"psql", "-h", "/tmp", "-U", "admin", "-d", "app", "-v", "ON_ERROR_STOP=1", "-qAtc", sql))
}

// hashPasswords returns what a database stores of the passwords of its roles.
func (c *copyTest) hashPasswords(t *testing.T, namespace string) []string {
	return strings.Fields(c.query(t, namespace, "SELECT rolpassword FROM pg_authid"))
}

func (c *copyTest) getCopy(t *testing.T) *api.Volume {
	return getIn(t, c.cluster, api.Volumes, "shop-pr-7")[0]
}

// findFailedPod returns the pod that the events of production's volume name.
func (c *copyTest) findFailedPod(t *testing.T) string {
	events := c.must(t, "describe", "volume", "db-data-0")

	_, rest, isNamed := strings.Cut(events, "clusterd logs pod/")
	if !isNamed {
		t.Fatalf("the events name no pod:\n%s", events)
	}

	return strings.Fields(rest)[0]
}

// waitForCommand returns the name of an attempt other than previous, once its command has changed the data.
func (c *copyTest) waitForCommand(t *testing.T, previous string) (name string) {
	testkit.Eventually(t, "the command has updated the rows", func() bool {
		attempt := c.getCopy(t).Status.Attempt
		name = attempt.Name
		isRunning := name != previous && attempt.Step == api.CopyStepAnonymizing

		return isRunning && strings.Contains(c.try("logs", "job/"+name), "DO\n")
	})

	return name
}

// listImages returns the files of volumes on the node of the preview, also temporary ones.
func (c *copyTest) listImages() []string {
	images, _ := filepath.Glob(filepath.Join(c.disk("w2"), "volumes", "*", "*image*")) // the pattern is valid
	return images
}

func (c *copyTest) waitForImages(t *testing.T, want int) {
	t.Helper()

	testkit.EventuallyNoError(t, fmt.Sprint("w2 has ", want, " volumes"), func() error {
		if got := c.listImages(); len(got) != want {
			return fmt.Errorf("got %v", got)
		}

		return nil
	})
}

// checkNoLeak searches all blocks of the preview's volume, and all that its token can read, for production's data.
func (c *copyTest) checkNoLeak(t *testing.T, further ...string) {
	t.Helper()

	var answers string

	for _, namespace := range []string{"shop-pr-7", api.DefaultNamespace} {
		for _, command := range []string{
			"get volumes -o json", "get pods -o json", "get jobs -o json", "get events -o json", "status",
			"describe volume db-data-0", "why app/db", "logs app/db", "logs job/migrate", "changes",
		} {
			answers += c.previewer.try(append(strings.Fields(command), "-n", namespace)...)
		}
	}

	if !strings.Contains(answers, "default/db-data-0") {
		t.Errorf("the token cannot even read its own volume:\n%s", answers)
	}

	for _, secret := range append(further, personalData) {
		if strings.Contains(answers, secret) {
			t.Errorf("the token of the preview can read %s:\n%s", secret, answers)
		}

		for _, image := range c.listImages() {
			if out, _ := exec.Command("grep", "-acF", secret, image).Output(); string(out) != "0\n" {
				t.Errorf("grep counts %q lines with %s in %s, want 0", out, secret, image)
			}
		}
	}
}
