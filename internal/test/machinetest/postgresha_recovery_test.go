//go:build linux && long

package machinetest

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/s3test"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// psqlApp is an app that uses the outputs of the module db.
const psqlApp = `
resource "clusterd_app" "client" {
  name         = "client"
  image        = "postgres-ha:17"
  command      = ["sleep", "infinity"]
  init_process = true
  secrets      = { PGPASSWORD = module.db.password, ADMIN_PASSWORD = module.db.admin_password }
  env = {
    PGHOST     = module.db.host
    READ_HOST  = module.db.read_host
    PGUSER     = module.db.user
    PGDATABASE = module.db.database
  }
}
`

// haRecoveryTest has a database with backups, and a client.
type haRecoveryTest struct {
	db         haDatabase
	s3         *s3test.Server
	module     *module
	attributes map[string]string // of the module, besides those in the guide
	beforeDrop string            // the second in which the table was dropped, in RFC 3339
	segment    string            // a file of the log that is newer than all backups, but not the last
}

// TestPostgresHARecovery operates the module postgres-ha, drops a table, and restores it by the guide: first beside
// the original, then in a new cluster.
func TestPostgresHARecovery(t *testing.T) {
	r := &haRecoveryTest{attributes: map[string]string{"access": `{ from = ["client"] }`}}
	r.s3 = s3test.Start(t) // it outlives the first cluster

	t.Run("first cluster", func(t *testing.T) {
		c := startCluster(t, "pitr")
		r.s3.ListenTLSAt(t, findOwnAddress(t, c.serverAddress(t, "s1")))
		c.storeBackupSecret(t, r.s3, s3test.Secret("right"))

		r.db = haDatabase{c, "db"}
		r.module = r.db.create(t, r.format(t))
		r.db.mustSQL(t, "CREATE TABLE orders (item text); INSERT INTO orders VALUES ('first')")

		t.Run("TLS and password", r.testLogin)
		t.Run("migration", r.testMigration)
		t.Run("access", r.testAccess)
		t.Run("metrics", r.testMetrics)
		t.Run("standbys", r.testStandbys)
		t.Run("parameters", r.testParameters)
		t.Run("invalid parameter", r.testInvalidParameter)
		t.Run("rotation", r.testRotation)
		t.Run("wrong backup secret", r.testWrongBackupSecret)
		t.Run("other image", r.testOtherImage)
		t.Run("conflict", r.testConflict)
		t.Run("reported gap", r.testReportedGap)
		t.Run("failing archive", r.testFailingArchive)

		r.dropAfterFailover(t)
		t.Run("restore", r.testRestore)
	})

	if r.segment != "" {
		t.Run("new cluster", r.testLostCluster)
	}
}

// storeBackupSecret stores the credentials and the CA of an S3 server in the secret "backup".
func (c *cluster) storeBackupSecret(t testing.TB, s3 *s3test.Server, data map[string]string) {
	t.Helper()

	data["AWS_CA_BUNDLE"] = s3.CA

	c.putSecret(t, "backup", data)
}

// format returns the configuration of the original.
func (r *haRecoveryTest) format(t *testing.T) string {
	hcl := strings.TrimSuffix(r.readGuide(t, "Create the database")[1].Text, "}\n")
	for name, value := range r.attributes {
		hcl += name + " = " + value + "\n"
	}

	return hcl + "}\n" + psqlApp
}

// change sets an attribute of the module, without an apply.
func (r *haRecoveryTest) change(t *testing.T, name, value string) {
	t.Helper()

	r.attributes[name] = value
	r.module.write(t, r.format(t))
}

// checkClient runs a script in the client's pod, and checks that its output contains a text.
func (r *haRecoveryTest) checkClient(t *testing.T, script, want string) {
	t.Helper()

	if got := r.db.c.try("exec", "app/client", "--", "bash", "-c", script); !strings.Contains(got, want) {
		t.Errorf("%s: got %q, want %q in it", script, got, want)
	}
}

// mustFailToApply requires an apply that fails, and names a reason.
func (m *module) mustFailToApply(t *testing.T, reason string) {
	t.Helper()

	out, code := m.run(t, "apply", "-auto-approve", "-input=false", "-no-color")
	if code != 1 || !strings.Contains(strings.Join(strings.Fields(out), " "), reason) {
		t.Fatalf("got exit code %d and\n%s\nwant a failure with %q", code, out, reason)
	}
}

// psqlLogin prints "logged in" if the client can.
const psqlLogin = `psql -wAtc "SELECT 'logged' || ' in'"`

func (r *haRecoveryTest) testLogin(t *testing.T) {
	ca := r.db.c.must(t, "exec", "app/db", "--", "cat", "/run/member/ca.crt")
	verify := fmt.Sprintf("echo '%s' >/tmp/ca.crt; PGSSLMODE=verify-full PGSSLROOTCERT=/tmp/ca.crt", ca)

	for variables, want := range map[string]string{
		"":                                  "logged in",
		verify:                              "logged in",
		verify + " PGHOST=db":               "logged in",
		verify + " PGHOST=$READ_HOST":       "logged in",
		"PGSSLMODE=disable":                 "logged in",
		"PGSSLMODE=disable PGUSER=postgres": "pg_hba.conf rejects connection",
		"PGPASSWORD=":                       "no password supplied",
		"PGPASSWORD=wrong":                  "password authentication failed",
		"PGUSER=postgres":                   "requires a valid client certificate",
		"PGUSER=metrics":                    "password authentication failed",
	} {
		r.checkClient(t, variables+" "+psqlLogin, want)
	}
}

func (r *haRecoveryTest) testMigration(t *testing.T) {
	checkOwnerIsNoSuperuser(t, r.db.c, "app/client", "")

	r.checkClient(t, `psql -wAtc "CREATE EXTENSION vector; SELECT '[1,2]'::vector <-> '[4,6]'"`, "\n5")
	r.checkClient(t, asAdmin+`psql -wc "CREATE ROLE reports LOGIN PASSWORD 'hunter2'"`, "CREATE ROLE")
	r.checkClient(t, `psql -wAtc "CREATE EXTENSION pg_stat_statements" `+
		`-c "SELECT 'leaks: ' || count(*) FROM pg_stat_statements WHERE query ~ 'PASSWORD'"`, "leaks: 0")
}

// asAdmin makes the next command of the client log in as the superuser.
const asAdmin = "PGUSER=admin PGPASSWORD=$ADMIN_PASSWORD "

func (r *haRecoveryTest) testAccess(t *testing.T) {
	c := r.db.c

	for app, ports := range map[string][]int{"db": {8008, 8009, 8432}, "db-etcd": {2379, 2380}} {
		for _, pod := range c.pods(t, app) {
			for _, port := range ports {
				connect := fmt.Sprintf("</dev/tcp/%s/%d", pod.Status.IP, port)

				c.must(t, "exec", "app/"+app, "--", "bash", "-c", connect) // the port is open for members
				r.checkClient(t, "timeout 1 bash -c '"+connect+"' || echo denied", "denied")
			}
		}
	}
}

func (r *haRecoveryTest) testMetrics(t *testing.T) {
	for _, pod := range r.db.c.pods(t, "db") {
		r.checkClient(t, fmt.Sprintf("curl -sS http://%s:9187/metrics | grep ^pg_up", pod.Status.IP), "pg_up 1")
	}
}

func (r *haRecoveryTest) testStandbys(t *testing.T) {
	var want []string

	primary := r.db.findPrimary(t)
	for _, pod := range r.db.c.pods(t, "db") {
		if pod.Meta.Name != primary.Meta.Name {
			want = append(want, fmt.Sprint(pod.Status.IP, "|t"))
		}
	}

	const ask = `for _ in {1..30}; do psql -h $READ_HOST -Atc 'SELECT inet_server_addr(), pg_is_in_recovery()'; done`

	got := strings.Fields(r.db.c.must(t, "exec", "app/client", "--", "bash", "-c", ask+" | sort -u"))
	if slices.Sort(want); !slices.Equal(got, want) {
		t.Errorf("db-read reaches %s, want the standbys %s", got, want)
	}
}

// checkParameters checks the settings of all members. Of the two limits, one is raised and one is lowered.
func (r *haRecoveryTest) checkParameters(t *testing.T) {
	t.Helper()

	for _, pod := range r.db.c.pods(t, "db") {
		const query = "SELECT current_setting('work_mem'), current_setting('max_connections'), " +
			"current_setting('max_worker_processes')"
		r.checkClient(t, fmt.Sprintf("psql -h %s -Atc %q", pod.Status.IP, query), "7MB|60|9")
	}
}

func (r *haRecoveryTest) testParameters(t *testing.T) {
	r.change(t, "parameters", `{ work_mem = "7MB", max_connections = 60, max_worker_processes = 9 }`)
	r.module.apply(t)
	r.checkParameters(t)
}

func (r *haRecoveryTest) testInvalidParameter(t *testing.T) {
	const askStart = "SELECT pg_postmaster_start_time()"

	started := r.db.mustSQL(t, askStart)
	valid := r.attributes["parameters"]

	r.change(t, "parameters", `{ work_mem = "plenty" }`)
	r.module.mustFailToApply(t, `invalid value for parameter "work_mem"`)
	r.change(t, "parameters", valid)

	if got := r.db.mustSQL(t, askStart); got != started {
		t.Errorf("the primary runs since %s, want since %s", got, started)
	}

	r.checkClient(t, psqlLogin, "logged in")
	r.db.waitForMembers(t)
	r.checkParameters(t)
}

func (r *haRecoveryTest) testRotation(t *testing.T) {
	r.s3.SetFault(s3test.Down)
	defer r.s3.SetFault(nil)

	previous := strings.TrimSpace(r.db.c.must(t, "exec", "app/client", "--", "printenv", "PGPASSWORD"))

	r.change(t, "password_version", "1")
	r.module.apply(t)

	r.checkClient(t, "PGPASSWORD='"+previous+"' "+psqlLogin, "password authentication failed")
	testkit.Eventually(t, "the client logs in with the new password", func() bool {
		return strings.Contains(r.db.c.try("exec", "app/client", "--", "bash", "-c", psqlLogin), "logged in")
	})
	r.checkClient(t, asAdmin+psqlLogin, "logged in")
	r.module.mustBeEmpty(t)
}

// testOtherImage changes a script of the module, as a new version of it would.
func (r *haRecoveryTest) testOtherImage(t *testing.T) {
	original := testkit.Path("examples/modules/postgres-ha")
	changed := filepath.Join(t.TempDir(), "postgres-ha")

	failOn(t, os.CopyFS(changed, os.DirFS(original)))
	writeTestFile(t, filepath.Join(changed, "scripts/new.sh"), "true")

	r.module.write(t, strings.Replace(r.format(t), original, changed, 1))
	r.module.must(t, "get")
	r.module.mustFailToApply(t, "The image does not fit this version of the module")

	r.module.write(t, r.format(t))
	r.module.must(t, "get")
	r.module.apply(t)
	r.db.waitForMembers(t)
}

// testConflict gives a member other content for a file that the archive has. Both must be kept, and reported.
func (r *haRecoveryTest) testConflict(t *testing.T) {
	const spoolChanged = `pgbackrest archive-get $0 /tmp/$0 && printf x | dd of=/tmp/$0 bs=1 seek=9999999 conv=notrunc &&
		zstd </tmp/$0 >$WAL_SPOOL/new && mv $WAL_SPOOL/new $WAL_SPOOL/$0.zst`

	c := r.db.c
	segment := r.db.mustSQL(t, "CREATE TABLE twice (); SELECT pg_walfile_name(pg_switch_wal())")

	c.must(t, "job", "run", "db-archive")
	c.must(t, "exec", "app/db", "--", "bash", "-c", spoolChanged, segment)

	var kept []string

	testkit.Eventually(t, "the repository has the other content", func() bool {
		kept = r.s3.Keys(t, "postgres/default/db/conflicts/"+segment)
		return len(kept) > 0
	})

	c.must(t, "job", "run", "db-archive", "--no-wait")
	testkit.Eventually(t, "the status has a gap", func() bool { return strings.Contains(c.try("status"), "has a gap") })

	r.s3.Delete(t, kept[0])
	c.must(t, "job", "run", "db-archive")
}

// testFailingArchive also writes a row that the restores can only get from the log of the outage.
func (r *haRecoveryTest) testFailingArchive(t *testing.T) {
	c := r.db.c

	// pgBackRest would retry other errors for a minute.
	r.s3.SetFault(func(w http.ResponseWriter, _ *http.Request) bool {
		w.WriteHeader(http.StatusForbidden)
		return true
	})
	defer r.s3.SetFault(nil)

	r.db.mustSQL(t, "INSERT INTO orders VALUES ('outage'); SELECT pg_switch_wal()")

	if out := c.try("job", "run", "db-archive"); !strings.Contains(out, "exit status") {
		t.Errorf("got\n%s\nwant db-archive to fail", out)
	}

	hasProblem := func() bool { return strings.Contains(c.try("status"), "db-archive") }
	testkit.Eventually(t, "the status has a problem of db-archive", hasProblem)

	r.s3.SetFault(nil)
	c.must(t, "job", "run", "db-archive")
	testkit.Eventually(t, "the problem is gone", func() bool { return !hasProblem() })
}

// testWrongBackupSecret shows that the members reject a secret, and that backups go on with the previous one.
func (r *haRecoveryTest) testWrongBackupSecret(t *testing.T) {
	c := r.db.c
	mistyped := s3test.AccessKey{ID: s3test.AccessKeyID, SecretKey: "mistyped"}

	for reason, data := range map[string]map[string]string{
		"Cannot read":    mistyped.Secret("right"),
		"Cannot decrypt": s3test.Secret("wrong"),
	} {
		c.storeBackupSecret(t, r.s3, data)
		c.waitForOutput(t, reason, "get", "app", "db", "-o", "json")
		r.db.waitForMembers(t)
		c.must(t, "job", "run", "db-backup")
	}

	c.storeBackupSecret(t, r.s3, s3test.Secret("right"))
	r.module.apply(t)
	r.db.waitForMembers(t)
}

// testReportedGap loses a file of the archive. The status must have times around its commit, until they are accepted.
func (r *haRecoveryTest) testReportedGap(t *testing.T) {
	c := r.db.c

	r.db.mustSQL(t, "SELECT pg_sleep(2)") // the gap must not begin at the last backup

	before := time.Now().UTC().Format(time.RFC3339)

	r.db.mustSQL(t, "CREATE TABLE kept ()")
	r.db.mustSQL(t, "SELECT pg_switch_wal(), pg_sleep(1)")

	within := time.Now().UTC().Format(time.RFC3339)

	r.db.mustSQL(t, "CREATE TABLE lost ()")
	segment := r.db.mustSQL(t, "SELECT pg_walfile_name(pg_switch_wal())")
	c.must(t, "job", "run", "db-archive")

	for _, pod := range c.pods(t, "db") {
		testkit.Eventually(t, pod.Meta.Name+" could not push the file again", func() bool {
			return c.try("exec", "pod/"+pod.Meta.Name, "--", "bash", "-c", "ls $WAL_SPOOL") == ""
		})
	}

	r.deleteSegment(t, segment)
	c.must(t, "job", "run", "db-archive", "--no-wait")

	var times []string

	testkit.Eventually(t, "the status has the gap", func() bool {
		times = regexp.MustCompile(`no restore from (\S+Z) to (\S+Z)`).FindStringSubmatch(c.try("status"))
		return times != nil
	})

	if times[1] < before || times[1] >= within || times[2] <= within {
		t.Errorf("got %q, want a gap that begins at %s or later, and contains %s", times[0], before, within)
	}

	accept := fmt.Sprintf(`"backup" }, accept_gaps_until = %q`, times[2])
	r.module.write(t, strings.Replace(r.format(t), `"backup" }`, accept, 1))
	r.module.apply(t)
	c.must(t, "job", "run", "db-archive")
}

// deleteSegment deletes a file of the log in the archive of the original.
func (r *haRecoveryTest) deleteSegment(t *testing.T, segment string) {
	for _, key := range r.s3.Keys(t, "postgres/default/db/archive/") {
		if strings.Contains(key, segment) {
			r.s3.Delete(t, key)
		}
	}
}

// dropAfterFailover drops the table on a timeline that has no backup yet.
func (r *haRecoveryTest) dropAfterFailover(t *testing.T) {
	c := r.db.c
	previous := r.db.findPrimary(t)
	standby := fmt.Sprint("db-", (*previous.Spec.Ordinal+1)%3)

	c.must(t, "exec", "app/db", "--", "patronictl", "failover", "--force", "--candidate", standby)
	testkit.Eventually(t, standby+" is the primary", func() bool {
		return r.db.findPrimary(t).Meta.Name != previous.Meta.Name && r.db.trySQL("SELECT pg_is_in_recovery()") == "f"
	})

	r.db.mustSQL(t, "INSERT INTO orders VALUES ('last')")
	r.beforeDrop = r.db.mustSQL(t, `
		SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS"Z"') FROM pg_sleep(1);
		DROP TABLE orders`)

	c.must(t, "job", "run", "db-backup") // too new for the restores
}

// checkOrders checks the rows of the table that was dropped.
func checkOrders(t *testing.T, db haDatabase, want string) {
	t.Helper()

	if got := db.trySQL("SELECT string_agg(item, ',' ORDER BY item) FROM orders"); got != want {
		t.Errorf("%s has the rows %q, want %q", db.name, got, want)
	}
}

const ordersBeforeDrop = "first,last,outage"

func (r *haRecoveryTest) testRestore(t *testing.T) {
	restored := haDatabase{r.db.c, "restored"}

	// The guide ends with a copy of the table to the original.
	r.followGuide(t, "Restore to a point in time", "restored.tf")
	checkOrders(t, restored, ordersBeforeDrop)
	checkOrders(t, r.db, ordersBeforeDrop)

	r.segment = r.db.mustSQL(t, "INSERT INTO orders VALUES ('recent'); SELECT pg_walfile_name(pg_switch_wal())")
	r.db.c.must(t, "job", "run", "db-archive")

	restored.mustSQL(t, "INSERT INTO orders VALUES ('drill')")
	r.db.c.must(t, "job", "run", "restored-archive")

	// The original writes too, but only the copy is on this timeline.
	timeline := restored.mustSQL(t, "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)")
	hasTimeline := func(db haDatabase) bool {
		return slices.ContainsFunc(r.s3.Keys(t, "postgres/default/"+db.name+"/"), func(key string) bool {
			return strings.Contains(key, "/"+timeline)
		})
	}

	if own, original := hasTimeline(restored), hasTimeline(r.db); !own || original {
		t.Errorf("timeline %s is in the copy's repository: %t, in the original's: %t, want only the first",
			timeline, own, original)
	}
}

func (r *haRecoveryTest) testLostCluster(t *testing.T) {
	var written atomic.Value

	r.s3.SetFault(func(_ http.ResponseWriter, request *http.Request) bool {
		isRead := request.Method == http.MethodGet || request.Method == http.MethodHead
		if !isRead && !strings.Contains(request.URL.Path, "/postgres-2/") {
			written.Store(request.Method + " " + request.URL.Path)
		}

		return false
	})

	r.db.c = startCluster(t, "pitr")
	r.s3.ListenTLSAt(t, findOwnAddress(t, r.db.c.serverAddress(t, "s1")))
	r.db.c.storeBackupSecret(t, r.s3, s3test.Secret("right"))
	r.db.c.loadImages(t, haImage)

	r.module = r.db.c.terraform(t, r.format(t))
	r.module.limit = 10 * time.Minute
	r.module.mustFailToApply(t, "has the backups of an earlier database")

	r.module.write(t, psqlApp)
	r.followGuide(t, "Recover from a disaster", "db.tf")
	checkOrders(t, r.db, ordersBeforeDrop+",recent")
	r.checkClient(t, psqlLogin, "logged in")

	t.Run("copy with the original's repository", r.testRedirectedCopy)
	t.Run("gap and time", r.testGap)

	if request := written.Load(); request != nil {
		t.Errorf("got %s, want no write to the original's repository", request)
	}
}

func (r *haRecoveryTest) testRedirectedCopy(t *testing.T) {
	r.newSession(t).Follow(t, []guidetest.Block{{Language: "sh", Text: "sed -i s/postgres-2/postgres/ db.tf"}})
	r.module.mustFailToApply(t, "has the backups of another database")
}

// testGap loses a file of the archive. A restore to its end must fail, and one to the time before the drop must work.
func (r *haRecoveryTest) testGap(t *testing.T) {
	r.deleteSegment(t, r.segment)

	past := haDatabase{r.db.c, "past"}
	format := func(at string) string {
		repository := r.s3.Location("postgres/default/db")

		return past.format(
			fmt.Sprintf(`from = { repository = %q, secret = { name = "backup" }, at = %q }`, repository, at),
		)
	}

	m := past.c.terraform(t, format("latest"))
	m.limit = r.module.limit
	m.mustFailToApply(t, "The archive has a gap")

	m.write(t, format(r.beforeDrop))
	m.apply(t)
	checkOrders(t, past, ordersBeforeDrop)
}

// newSession returns a shell in the directory of the configuration.
func (r *haRecoveryTest) newSession(t *testing.T) *guidetest.Session {
	s := guidetest.NewSession(t, slices.Concat(r.db.c.env, guideEnv(t, r.db.c.name))...)
	s.Follow(t, []guidetest.Block{{Language: "sh", Text: "cd '" + r.module.dir + "'"}})

	return s
}

// readGuide returns the blocks in a section of the guide "Highly available databases", with the values of this test.
func (r *haRecoveryTest) readGuide(t *testing.T, section string) (blocks []guidetest.Block) {
	t.Helper()

	local := strings.NewReplacer(
		"./modules", testkit.Path("examples/modules"),
		"https://s3.example.com", r.s3.URL,
		`"db-backup"`, `"backup"`,
		`"2Gi"`, `"1Gi"`+"\n"+`cpu = "10m"`, // two databases must fit on a small machine
		"2027-01-31T11:59:59Z", r.beforeDrop,
	)

	for _, b := range guidetest.Blocks(t, testkit.Path("docs/guides/ha-databases.md")) {
		if b.Section == section {
			b.Text = local.Replace(b.Text)
			blocks = append(blocks, b)
		}
	}

	if len(blocks) == 0 {
		t.Fatalf("the guide has no blocks in the section %q", section)
	}

	return blocks
}

// followGuide executes a section of the guide. It writes the section's module to a file, and applies it.
func (r *haRecoveryTest) followGuide(t *testing.T, section, file string) {
	t.Helper()

	s := r.newSession(t)

	for _, b := range r.readGuide(t, section) {
		if b.Language != "terraform" {
			s.Follow(t, []guidetest.Block{b})
			continue
		}

		writeTestFile(t, filepath.Join(r.module.dir, file), b.Text)
		r.module.must(t, "get")
		r.module.apply(t)
	}
}

// TestPostgresHACopy starts the module in another namespace from an anonymized backup of the first member. The original
// must never start from that backup itself.
func TestPostgresHACopy(t *testing.T) {
	testkit.Require(t, testkit.Program("restic"))

	// Backups of volumes trust only the node's authorities. The mount is in the namespace of the tests.
	const authorities = "/etc/ssl/certs/ca-certificates.crt"

	bundle := filepath.Join(t.TempDir(), "ca.crt")
	writeTestFile(t, bundle, "")
	failOn(t, syscall.Mount(bundle, authorities, "", syscall.MS_BIND, ""))
	t.Cleanup(func() { failOn(t, syscall.Unmount(authorities, syscall.MNT_DETACH)) })

	c := startCluster(t, "hacopy")
	s3 := s3test.Start(t)
	s3.ListenTLSAt(t, findOwnAddress(t, c.serverAddress(t, "s1")))
	writeTestFile(t, bundle, s3.CA)
	c.storeBackupSecret(t, s3, s3test.Secret("right"))

	db := haDatabase{c, "db"}
	db.create(t, `resource "clusterd_namespace" "staging" { name = "staging" }`+db.format(fmt.Sprintf(`
  backup = { to = %q, secret = { name = "backup" } }
  share  = {
    with      = ["staging"]
    anonymize = "UPDATE orders SET item = 'hidden'"
    columns   = { orders = ["item"] }
  }`, s3.Location("prod"))))
	db.mustSQL(t, "CREATE TABLE orders (item text); INSERT INTO orders VALUES ('"+personalData+"')")

	// A standby has the harder backup: it is in recovery, and follows a timeline of another member.
	c.must(t, "exec", "app/db", "--", "patronictl", "switchover", "--force", "--candidate", "db-1")
	db.waitForMembers(t)
	c.must(t, "volume", "backup", "db-data-0")

	backup := time.Now().Format(time.RFC3339Nano)

	staging := c.terraform(t, db.format("namespace = \"staging\"\n  from = { backup_of = \"default/db-data-0\" }"))
	staging.limit = 10 * time.Minute
	staging.apply(t)
	staging.mustBeEmpty(t)

	const query = "SELECT item, (SELECT system_identifier FROM pg_control_system()) FROM orders"

	got := c.must(t, "exec", "-n", "staging", "app/db", "--", "psql", "-h", "db", "-d", "app", "-qAtc", query)
	_, original, _ := strings.Cut(db.mustSQL(t, query), "|")

	if !strings.HasPrefix(got, "hidden|") || strings.Contains(got, original) {
		t.Errorf("got %q, want the anonymized row in another cluster than %s", got, original)
	}

	c.must(t, "pause", "staging")
	db.mustSQL(t, "INSERT INTO orders VALUES ('after the backup'); SELECT pg_switch_wal()")
	c.must(t, "job", "run", "db-archive")

	t.Log("without etcd's state, the first member starts on its current data")
	db.pauseAndLoseEtcd(t)
	c.must(t, "resume", "default", "--no-wait")
	db.waitForMembers(t)

	if got := db.mustSQL(t, "SELECT count(*) FROM orders"); got != "2" {
		t.Errorf("got %s orders, want 2", got)
	}

	t.Log("but not on the backup of its volume")
	db.pauseAndLoseEtcd(t)
	c.must(t, "volume", "restore", "db-data-0", "--at", backup)
	c.must(t, "resume", "default", "--no-wait")

	testkit.Eventually(t, "the first member refuses its data", func() bool {
		return strings.Contains(c.try("logs", "app/db", "-c", "check-archive"), "older than the archive")
	})
}

// pauseAndLoseEtcd stops all members, and deletes what etcd knows about them.
func (db haDatabase) pauseAndLoseEtcd(t *testing.T) {
	db.c.must(t, "pause", "default")

	for i := range 3 {
		db.c.must(t, "delete", fmt.Sprintf("volume/%s-etcd-%d", db.name, i), "--force")
	}
}
