//go:build linux

package machinetest

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/s3test"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// backupTest is a cluster whose database db has backups on S3.
type backupTest struct {
	*cluster
	s3     *s3test.Server
	module *module
	hcl    string // of the module at the start
	dir    string // that the namespace may use
	db     benchDatabase
}

// TestBackups backs up PostgreSQL under pgbench, and restores it. make soak adds the accidents.
func TestBackups(t *testing.T) {
	t.Parallel()
	testkit.Require(t, testkit.Program("restic"))

	b := startBackupTest(t)
	load := b.db.startLoad(t, 20)

	t.Run("restore", func(t *testing.T) { b.testRestore(t, load) })
	t.Run("store fails", b.testStoreFails)

	if testkit.IsLong {
		t.Run("restic killed", b.testResticKilled)
		t.Run("append-only store", b.testAppendOnly)
		t.Run("agent killed", b.testAgentKilled)
		t.Run("move", b.testMove)
	}

	if confirmed, got := load.stop(), b.db.checkSums(t); got < confirmed {
		t.Errorf("the database has %d transactions, want at least %d", got, confirmed)
	}

	if testkit.IsLong {
		t.Run("scrub fails", b.testScrubFails)
		t.Run("in place", b.testRestoreInPlace)
		t.Run("directory", b.testDirectory)
		t.Run("stock restic", b.testStockRestic)
		t.Run("restore test", b.testRestoreTest)
	}

	if _, err := os.Stat(b.dir + "/escaped"); err == nil {
		t.Error("RESTIC_PASSWORD_COMMAND has run on the node")
	}
}

func startBackupTest(t *testing.T) *backupTest {
	nodes := 1
	if testkit.IsLong {
		nodes = 2
	}

	c := startClusterWith(t, "backup", nodes, 1)
	c.loadImages(t, "postgres-15")

	b := &backupTest{cluster: c, dir: t.TempDir(), db: benchDatabase{c, "db"}}
	b.s3 = s3test.StartAt(t, findOwnAddress(t, c.serverAddress(t, "s1")))
	b.setPassword(t, "right")

	b.hcl = fmt.Sprintf(`
resource "clusterd_namespace" "default" {
  name   = "default"
  allow  = { host_paths = [%q] }
}
`, b.dir) + formatBenchDatabase("db", "192Mi", fmt.Sprintf(`node = "w1"
  backup = {
    to         = %q
    secret     = { name = "backup" }
    schedule   = "@yearly"
    keep       = { last = 2, hourly = 0, daily = 0, weekly = 0 }
    max_freeze = "1m"
    check      = { image = "postgres:15", command = ["pg_controldata", "/data/pgdata"] }
  }`, b.s3.Location("prod")))

	b.module = c.terraform(t, b.hcl)
	b.module.apply(t)
	b.db.initialize(t, 1)

	return b
}

func (b *backupTest) setPassword(t *testing.T, password string) {
	t.Helper()

	data := s3test.Secret(password)
	data["RESTIC_PASSWORD_COMMAND"] = "touch " + b.dir + "/escaped"

	b.putSecret(t, "backup", data)
}

func (b *backupTest) getVolume(t *testing.T) *api.Volume {
	volumes := get(t, b.cluster, api.Volumes)
	return volumes[slices.IndexFunc(volumes, func(v *api.Volume) bool { return v.Meta.Name == "db" })]
}

// backUp requires a backup without any problem.
func (b *backupTest) backUp(t *testing.T) {
	t.Helper()
	t.Log(b.must(t, "volume", "backup", "db"))

	if run := b.getVolume(t).Status.Backup.Run; run.Reason != "" {
		t.Fatalf("the backup has a problem: %+v", run)
	}
}

func requireContains(t *testing.T, got, want string) {
	t.Helper()

	if !strings.Contains(joinLines(got), want) {
		t.Fatalf("got\n%s\nwant %q in it", got, want)
	}
}

// runRestic runs restic without the cluster.
func (b *backupTest) runRestic(t *testing.T, args ...string) string {
	t.Helper()

	cmd := exec.CommandContext(t.Context(), "restic", append(args, "--no-cache")...)
	cmd.Env = []string{"RESTIC_REPOSITORY=" + b.s3.Location("prod/default/db")}

	for key, value := range s3test.Secret("right") {
		cmd.Env = append(cmd.Env, key+"="+value)
	}

	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("restic %s: %v\n%s", args[0], err, out)
	}

	return string(out)
}

func (b *backupTest) testRestore(t *testing.T, load *benchLoad) {
	confirmed := load.countConfirmed()

	b.backUp(t)
	requireContains(t, b.must(t, "volume", "backups", "db"), b.getVolume(t).Status.Backup.LastGood.ID)
	requireContains(t, b.must(t, "why", "app/db"), "Last good backup of volume db: ")
	requireContains(t, b.runRestic(t, "dump", "latest", "/pgdata/PG_VERSION"), "15")

	// Without a node, the pod is there first, and must wait.
	b.module.write(t, b.hcl+formatBenchDatabase("copy", "160Mi", `from = { backup_of = "db" }`))
	b.module.apply(t)

	if got := (benchDatabase{b.cluster, "copy"}).checkSums(t); got < confirmed {
		t.Errorf("the copy has %d transactions, want at least %d", got, confirmed)
	}

	b.module.write(t, b.hcl+`
resource "clusterd_volume" "wrong" {
  name = "wrong"
  size = "16Mi"
  node = "w1"
  from = { backup_of = "db", at = "00000000" }
}`)

	out, _ := b.module.run(t, "apply", "-auto-approve", "-input=false", "-no-color")
	requireContains(t, out, "it has no backup with the ID 00000000")

	b.module.write(t, b.hcl)
	b.module.mustBeEmpty(t)
}

func (b *backupTest) testStoreFails(t *testing.T) {
	good := b.getVolume(t).Status.Backup.LastGood

	// The repository follows a change of the password, and back.
	for _, password := range []string{"rotated", "right"} {
		b.setPassword(t, password)
		b.s3.SetFault(func(w http.ResponseWriter, r *http.Request) bool {
			return strings.Contains(r.URL.Path, "/snapshots/") && s3test.Full(w, r)
		})
		requireContains(t, b.try("volume", "backup", "db"), "no space is left")
	}

	b.waitForOutput(t, "has the new password", "events", "volume/db")
	b.waitForOutput(t, "volume db was not backed up", "why", "app/db")

	b.s3.SetFault(s3test.Full)
	requireContains(t, b.try("volume", "backup", "db"), "no space is left")
	b.s3.SetFault(nil)

	if got := b.getVolume(t).Status.Backup.LastGood; got != good {
		t.Errorf("got the last good backup %+v, want %+v", got, good)
	}
}

// killResticAt kills restic when it first sends a request with a method for a directory of the repository. It returns
// the output of the command that has started it.
func (b *backupTest) killResticAt(t *testing.T, method, dir string) string {
	var once sync.Once

	b.s3.SetFault(func(w http.ResponseWriter, r *http.Request) (isKilled bool) {
		if r.Method != method || !strings.Contains(r.URL.Path, dir) {
			return false
		}

		// The agent deletes snapshots by itself, and leaves that to restic after a failure.
		if strings.HasPrefix(r.UserAgent(), "Go-http-client") {
			w.WriteHeader(http.StatusServiceUnavailable)
			return true
		}

		once.Do(func() {
			for _, pid := range b.findPrograms(t, "w1", "restic --cache-dir=/cache") {
				isKilled = syscall.Kill(pid, syscall.SIGKILL) == nil
			}
		})

		return isKilled
	})
	defer b.s3.SetFault(nil)

	return b.try("volume", "backup", "db")
}

func (b *backupTest) testResticKilled(t *testing.T) {
	requireContains(t, b.killResticAt(t, http.MethodPut, "/db/data/"), "restic backup failed: signal: killed")
	requireContains(t, b.killResticAt(t, http.MethodDelete, "/db/snapshots/"), "Old backups were not removed")

	if locks := b.s3.Keys(t, "prod/default/db/locks/"); len(locks) != 0 {
		t.Errorf("got the locks %q, which would stop the backups of another node", locks)
	}

	b.backUp(t)
}

func (b *backupTest) testAppendOnly(t *testing.T) {
	b.s3.SetFault(s3test.AppendOnly)
	defer b.s3.SetFault(nil)

	for _, want := range []bool{true, false} {
		b.backUp(t)
		b.s3.SetFault(nil)

		if got := b.getVolume(t).Status.Backup.AppendOnly; got != want {
			t.Errorf("append_only: got %t, want %t", got, want)
		}
	}
}

// testAgentKilled kills the agent when it freezes the volume.
func (b *backupTest) testAgentKilled(t *testing.T) {
	agent := b.findParts(t, "w1", "agent")
	isOfAgent := func(pid int) bool { return slices.Contains(agent, findParent(pid)) }

	for isCaught := false; !isCaught; {
		done := make(chan string, 1)
		go func() { done <- b.try("volume", "backup", "db") }()

		for len(done) == 0 && !isCaught {
			isCaught = slices.ContainsFunc(processes(t, "fsfreeze --freeze"), isOfAgent)
			time.Sleep(5 * time.Millisecond)
		}

		if isCaught {
			killedAt := time.Now()

			endProcesses(t, syscall.SIGKILL, agent...)
			b.writeToVolume(t)
			checkDuration(t, "a write after the agent was killed", time.Since(killedAt), 5*time.Second)
		}

		requireContains(t, <-done, "has the backup")
	}
}

// writeToVolume writes a file as the database would, which needs no agent.
func (b *backupTest) writeToVolume(t *testing.T) {
	pids := b.findPostgres(t, "w1")
	if len(pids) != 1 {
		t.Fatalf("found the databases %v, want one", pids)
	}

	if err := os.WriteFile(fmt.Sprintf("/proc/%d/cwd/postmaster.opts", pids[0]), []byte("\n"), 0o600); err != nil {
		t.Fatal(err)
	}
}

// testMove moves the volume while a backup is requested.
func (b *backupTest) testMove(t *testing.T) {
	done := make(chan string, 1)
	go func() { done <- b.try("volume", "backup", "db") }()

	b.hcl = strings.Replace(b.hcl, `node = "w1"`, `node = "w2"`, 1)
	b.module.write(t, b.hcl)
	b.module.apply(t)
	requireContains(t, <-done, "has the backup")

	testkit.Eventually(t, "the volume is on w2", func() bool { return b.getVolume(t).Status.Node == "w2" })
	b.waitForReplacements(t, "db", 1, "w1")
	b.backUp(t)
}

// testScrubFails writes to the image past its device, and lets a day pass.
func (b *backupTest) testScrubFails(t *testing.T) {
	v := b.getVolume(t)
	v.Status.Backup.ScrubbedAt = time.Now().Add(-24 * time.Hour)

	cl := b.newClient(t, 0)
	defer cl.Close()

	if _, err := client.Of(cl, api.Volumes).PutPart(t.Context(), v, "backup"); err != nil {
		t.Fatal(err)
	}

	endProcesses(t, syscall.SIGKILL, b.findParts(t, v.Status.Node, "agent")...)

	image, err := os.OpenFile(filepath.Join(b.disk(v.Status.Node), "volumes", v.Meta.UID, "image"), os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer image.Close()

	// The chunk must get no mark, and the database may write to any data block. ext4 reserves this place, after
	// the superblock of its second group, for growing.
	const unusedOffset = 128<<20 + 32<<10

	if _, err := image.WriteAt([]byte("past"), unusedOffset); err != nil {
		t.Fatal(err)
	}

	b.backUp(t)
	requireContains(t, b.try("status"), "has changed without a write")

	isSuspect := func(b api.BackupInfo) bool { return b.Suspect }
	if kept := b.getVolume(t).Status.Backup.Kept; len(kept) != 3 || slices.ContainsFunc(kept, isSuspect) {
		t.Errorf("got the backups %+v, want one more than keep allows, and none suspect", kept)
	}

	b.must(t, "volume", "keep", "db")
	b.backUp(t)

	if v := b.getVolume(t); len(v.Status.Backup.Kept) != 2 || api.FindBackupProblem(v) != nil {
		t.Errorf("after keep: got %+v, want two backups and no problem", v.Status.Backup)
	}
}

func (b *backupTest) testRestoreInPlace(t *testing.T) {
	want := b.db.checkSums(t)

	b.must(t, b.db.formatExec("psql", "-c", "DROP TABLE pgbench_history")...)
	b.must(t, "volume", "restore", "db")

	if got := b.db.checkSums(t); got != want {
		t.Errorf("got %d transactions, want %d", got, want)
	}

	b.backUp(t)

	if kept := b.getVolume(t).Status.Backup.Kept; len(kept) < 3 || kept[len(kept)-1].Unrelated {
		t.Errorf("got the backups %+v, want the two from before the restore, too", kept)
	}
}

// testDirectory backs up an empty volume into a directory, and restores it after the volume was deleted.
func (b *backupTest) testDirectory(t *testing.T) {
	files := fmt.Sprintf(`
resource "clusterd_volume" "files" {
  name                = "files"
  size                = "16Mi"
  deletion_protection = false
  backup              = { to = %q, secret = { name = "backup" }, max_freeze = "1m" }
}

resource "clusterd_job" "files" {
  name    = "files"
  image   = "postgres:15"
  command = ["true"]
  mounts  = { "/data" = { volume = clusterd_volume.files.name, owner = "7:8", mode = "0750" } }
}`, b.dir)
	b.module.write(t, b.hcl+files)
	b.module.apply(t)
	b.must(t, "volume", "backup", "files")

	b.module.write(t, b.hcl+fmt.Sprintf(`
resource "clusterd_volume" "again" {
  name                = "again"
  size                = "16Mi"
  deletion_protection = false
  from                = { repository = "%s/default/files", secret = { name = "backup" } }
}

resource "clusterd_job" "again" {
  name    = "again"
  image   = "postgres:15"
  command = ["bash", "-c", "[[ $(stat -c %%u:%%g:%%a /data)$(ls -A /data) == 7:8:750 ]]"]
  mounts  = { "/data" = { volume = clusterd_volume.again.name, read_only = true } }
}`, b.dir))
	b.module.apply(t)

	// A new volume with the old name does not start empty.
	volume, _, _ := strings.Cut(files, `resource "clusterd_job"`)
	b.module.write(t, b.hcl+volume+`
resource "clusterd_app" "files" {
  name    = "files"
  image   = "postgres:15"
  command = ["bash", "-c", "trap exit TERM; sleep 1000 & wait"]
  mounts  = { "/data" = { volume = clusterd_volume.files.name } }
}`)

	out, _ := b.module.run(t, "apply", "-auto-approve", "-input=false", "-no-color")
	requireContains(t, out, "would start without the data in backup")
	requireContains(t, b.must(t, "volume", "restore", "files"), "is restored from backup")
}

// testStockRestic runs PostgreSQL on files that restic has restored without the cluster.
func (b *backupTest) testStockRestic(t *testing.T) {
	b.runRestic(t, "restore", "latest", "--target", b.dir+"/stock")

	_, app, _ := strings.Cut(formatBenchDatabase("stock", "", ""), "\n\n")
	app = strings.Replace(app, "volume = clusterd_volume.stock.name", fmt.Sprintf("host = %q", b.dir+"/stock"), 1)
	b.module.write(t, b.hcl+app)
	b.module.apply(t)

	if got, want := (benchDatabase{b.cluster, "stock"}).checkSums(t), b.db.checkSums(t); got != want {
		t.Errorf("got %d transactions, want %d", got, want)
	}
}

func (b *backupTest) testRestoreTest(t *testing.T) {
	requireContains(t, b.must(t, "volume", "test-restore", "db"), "has passed")

	b.module.write(t, strings.Replace(b.hcl, `"/data/pgdata"`, `"/data/absent"`, 1))
	b.module.apply(t)

	_, advice, _ := strings.Cut(b.try("volume", "test-restore", "db"), "; see clusterd ")
	command, _, _ := strings.Cut(advice, "\n")

	testkit.Eventually(t, "the job of the check is gone", func() bool { return len(get(t, b.cluster, api.Jobs)) == 0 })
	requireContains(t, b.try(strings.Fields(command)...), "/data/absent")

	for _, key := range b.s3.Keys(t, "prod/default/db/data/") {
		b.s3.Damage(t, key)
	}

	requireContains(t, b.try("volume", "test-restore", "db"), "the repository is damaged")
	b.waitForOutput(t, "has failed its restore test", "why", "app/db")

	testkit.Eventually(t, "the temporary volumes and jobs are gone", func() bool {
		return len(get(t, b.cluster, api.Volumes))+len(get(t, b.cluster, api.Jobs)) == 1
	})

	// The failed restore has started the repair.
	b.waitForOutput(t, "has lost or damaged", "events", "volume/db")
	b.module.write(t, b.hcl)
	b.module.apply(t)
	b.must(t, "volume", "backup", "db")
	requireContains(t, b.must(t, "volume", "test-restore", "db"), "has passed")
}
