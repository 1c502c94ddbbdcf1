//go:build linux && long

package machinetest

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// oddText has what SQL, a shell or the cluster could interpret. It is a valid string of HCL, too.
const oddText = `o'b\c"; $(ADMIN_PASSWORD) $$(PGDATA) & --` + ";\n\nx"

// writerConfig has an app that inserts rising numbers through one session after another, and prints each that the
// database has confirmed.
const writerConfig = `
resource "clusterd_app" "writer" {
  name    = "writer"
  image   = "postgres:15"
  cpu     = "10m"
  env     = { PGHOST = module.db.host, PGUSER = module.db.user, PGDATABASE = module.db.database }
  secrets = { PGPASSWORD = module.db.password }
  command = ["bash", "-c", <<-EOT
    while sleep 0.2; do
      while sleep 0.05; do echo "INSERT INTO kept DEFAULT VALUES RETURNING 'row ' || n;"; done |
        psql -qAt -v ON_ERROR_STOP=1
    done
  EOT
  ]
}
`

func formatPostgres(name, attributes string) string {
	return fmt.Sprintf("module %q {\nsource = %q\nname = %[1]q\ncpu = \"100m\"\nstorage = \"256Mi\"\n%[3]s\n}\n",
		name, testkit.Path("examples/modules/postgres"), attributes)
}

// queryAs runs statements in the database of an app, as app or admin, with the password that its container has.
func (c *cluster) queryAs(t *testing.T, app, user, statements string) string {
	t.Helper()

	password := map[string]string{"app": "$POSTGRES_PASSWORD", "admin": "$ADMIN_PASSWORD"}[user]
	script := fmt.Sprintf(`PGPASSWORD=%s psql -h 127.0.0.1 -U %s -qAtc "$0" app`, password, user)

	return strings.TrimSpace(c.must(t, "exec", "app/"+app, "--", "bash", "-c", script, statements))
}

// TestPostgresModuleChanges changes the parameters of the module postgres, and then its major version.
func TestPostgresModuleChanges(t *testing.T) {
	c := startClusterWith(t, "pgchange", 1, 1)
	c.loadImages(t, "postgres-15", "next-postgres-17")
	c.putSecret(t, "odd", map[string]string{"password": oddText})

	m := c.terraform(t, formatPostgres("db", ""))
	m.apply(t)

	t.Run("parameters", func(t *testing.T) { testPostgresParameters(t, c, m) })
	t.Run("major upgrade", func(t *testing.T) { testPostgresUpgrade(t, c, m) })
}

func testPostgresParameters(t *testing.T, c *cluster, m *module) {
	format := func(more string) string {
		return formatPostgres("db", fmt.Sprintf(`
secrets    = { POSTGRES_PASSWORD = "odd/password" }
parameters = {
  "my.text" = %q, wal_level = "logical", log_statement = "all", shared_preload_libraries = "pg_stat_statements"
  %s
}`, oddText, more))
	}

	m.write(t, format(""))
	m.apply(t)
	m.mustBeEmpty(t)

	if got := c.queryAs(t, "db", "app", "SHOW my.text"); got != oddText {
		t.Errorf("got the value %q, want %q", got, oddText)
	}

	c.queryAs(t, "db", "admin", "SELECT pg_create_logical_replication_slot('feed', 'pgoutput')")
	m.write(t, format("max_connections = 50"))
	m.apply(t)

	logs := c.must(t, "logs", "app/db")
	if starts := strings.Count(logs, "ready to accept connections"); starts != 1 {
		t.Errorf("the database has started %d times, want 1:\n%s", starts, logs)
	}

	recorded := c.queryAs(t, "db", "admin", "CREATE EXTENSION pg_stat_statements; SELECT query FROM pg_stat_statements")
	if strings.Contains(logs+recorded, "PASSWORD E'") {
		t.Errorf("a password was recorded:\n%s\n%s", logs, recorded)
	}

	for wrong, want := range map[string]string{
		`max_conections = 60`: `unrecognized configuration parameter "max_conections"`,
		`log_lock_waits = 7`:  `parameter "log_lock_waits" requires a Boolean value`,
	} {
		m.write(t, format(wrong))

		out, code := m.run(t, "apply", "-auto-approve", "-input=false", "-no-color")
		if code == 0 || !strings.Contains(joinLines(out), want) {
			t.Errorf("%s: got the exit code %d, want a failure with %q:\n%s", wrong, code, want, out)
		}

		testkit.Eventually(t, "the database runs with the previous parameters", func() bool {
			return c.runSQL("SHOW max_connections") == "50"
		})
	}

	c.queryAs(t, "db", "admin", "SELECT pg_drop_replication_slot('feed')")
}

// testPostgresUpgrade runs the commands of the module's README while an app that nobody has stopped keeps writing.
func testPostgresUpgrade(t *testing.T, c *cluster, m *module) {
	c.queryAs(t, "db", "admin", "CREATE ROLE reports LOGIN; ALTER DATABASE app SET work_mem = '5MB'")
	c.queryAs(t, "db", "app", "CREATE TABLE kept (n serial); GRANT SELECT ON kept TO reports")

	databases := formatPostgres("db", "") + formatPostgres("db2", `image = "next-postgres:17"`)
	m.write(t, databases+writerConfig)
	m.must(t, "init", "-input=false", "-no-color")
	m.apply(t)
	c.waitForOutput(t, "row 10\n", "logs", "app/writer")

	var script strings.Builder

	for _, block := range guidetest.Blocks(t, testkit.Path("examples/modules/postgres/README.md")) {
		if block.Language == "sh" {
			script.WriteString(block.Text + "\n")
		}
	}

	steps := exec.CommandContext(t.Context(), "bash", "-exc", script.String())
	steps.Dir = t.TempDir()
	steps.Env = append(c.command(t.Context()).Env, "PATH="+requirePrograms(t)+":"+os.Getenv("PATH"))

	if out, err := steps.CombinedOutput(); err != nil {
		t.Fatalf("the steps failed: %v\n%s", err, out)
	}

	c.waitForOutput(t, "is not permitted to log in", "logs", "app/writer")

	confirmed := strings.Count(c.must(t, "logs", "app/writer"), "row ")
	rows := "SELECT string_agg(n::text, ' ' ORDER BY n) FROM kept"

	old, copied := c.queryAs(t, "db", "admin", rows), c.queryAs(t, "db2", "app", rows)
	if copied != old || len(strings.Fields(copied)) < confirmed {
		t.Errorf("the new database has the rows %s, want the %d confirmed ones: %s", copied, confirmed, old)
	}

	facts := "SELECT left(version(), 13), current_setting('work_mem'), has_table_privilege('reports', 'kept', 'SELECT')"
	if got, want := c.queryAs(t, "db2", "app", facts), "PostgreSQL 17|5MB|t"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}

	m.write(t, databases+strings.ReplaceAll(writerConfig, "module.db.", "module.db2."))
	m.apply(t)
	m.mustBeEmpty(t)

	testkit.Eventually(t, "the app writes to the new database", func() bool {
		return c.queryAs(t, "db2", "app", rows) != copied
	})
}
