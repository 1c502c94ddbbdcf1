//go:build linux

package machinetest

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/s3test"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/changes"
)

// Limits of BenchmarkStorage.
const (
	maxTrackingCost  = 0.05
	maxFreeze        = 500 * time.Millisecond
	maxExtraDowntime = 3 * time.Second
	maxCopyCost      = 1.3 // of BenchmarkStorageCopy, as a multiple of restic restore
)

// storageBench is a cluster of two nodes with PostgreSQL on a volume.
type storageBench struct {
	*cluster
	db     benchDatabase
	module *module
	client *client.Client
}

// BenchmarkStorage measures what tracking, backups and moves cost 2 GiB of PostgreSQL under pgbench. Each part runs
// once. CLUSTERD_SCALE is another scale of pgbench, and CLUSTERD_RATE limits its transactions per second.
func BenchmarkStorage(b *testing.B) {
	testkit.Require(b, testkit.Program("restic"), changes.CheckSupport)

	scale, _ := strconv.Atoi(cmp.Or(os.Getenv("CLUSTERD_SCALE"), "137"))
	rate, _ := strconv.Atoi(os.Getenv("CLUSTERD_RATE"))

	c := startClusterWith(b, "storage", 2, 1)
	c.loadImages(b, "postgres-15")

	s := &storageBench{cluster: c, db: benchDatabase{c, "db"}, client: c.newClient(b, 0)}
	defer s.client.Close()

	s.module = c.terraform(b, formatBenchDatabase("db", "4Gi", `node = "w1"`))
	s.module.limit = 10 * time.Minute
	s.module.apply(b)
	s.db.initialize(b, scale)

	b.ReportMetric(0, "ns/op")
	s.measureTracking(b)

	load := s.db.startLoad(b, rate)
	cp := s.measureCp(b)

	s.measureMove(b, cp)
	s.measureBackups(b, cp)

	if confirmed, got := load.stop(), s.db.checkSums(b); got < confirmed {
		b.Errorf("the database has %d transactions, want at least %d", got, confirmed)
	}
}

func (s *storageBench) getVolume(b *testing.B) *api.Volume {
	v, err := client.Of(s.client, api.Volumes).Get(b.Context(), api.DefaultNamespace, "db")
	if err != nil {
		b.Fatal(err)
	}

	return v
}

// findDevice returns the loop device of the volume, and its file.
func (s *storageBench) findDevice(b *testing.B) (device changes.Device, image string) {
	suffix := "/" + api.VolumeDataID(s.getVolume(b)) + "/image"

	attributes, _ := filepath.Glob("/sys/block/*/loop/backing_file")
	for _, attribute := range attributes {
		text, _ := os.ReadFile(attribute)
		if image := strings.TrimSpace(string(text)); strings.HasSuffix(image, suffix) {
			return changes.Device("/dev/" + strings.Split(attribute, "/")[3]), image
		}
	}

	b.Fatal("the volume has no loop device")

	return "", ""
}

// measureTracking compares short runs of pgbench with and without a tracker. They alternate in pairs, because
// checkpoints change the speed by more than tracking does.
func (s *storageBench) measureTracking(b *testing.B) {
	const pairs = 21

	device, _ := s.findDevice(b)

	measure := func(isTracked bool) (perSecond float64) {
		tracker, err := changes.Start(device) // also if it is closed at once, because loading it disturbs
		if err != nil {
			b.Fatal(err)
		}

		if isTracked {
			defer tracker.Close()
		} else {
			tracker.Close()
		}

		return parseTransactionRate(
			b,
			s.must(b, s.db.formatExec("pgbench", "--no-vacuum", "--client=2", "--time=1")...),
		)
	}

	var costs, speeds []float64

	for i := range pairs {
		isTrackedFirst := i%2 == 0

		speed := map[bool]float64{}
		speed[isTrackedFirst] = measure(isTrackedFirst)
		speed[!isTrackedFirst] = measure(!isTrackedFirst)

		costs = append(costs, 1-speed[true]/speed[false])
		speeds = append(speeds, speed[false])
	}

	slices.Sort(costs)
	slices.Sort(speeds)
	b.ReportMetric(speeds[pairs/2], "tx/s")
	b.ReportMetric(costs[pairs/2]*100, "%/tracking")
	b.Logf("tracking cost %.3f of %.0f transactions/s; half of the pairs had %.3f to %.3f",
		costs[pairs/2], speeds[pairs/2], costs[pairs/4], costs[pairs*3/4])

	if costs[pairs/2] > maxTrackingCost {
		b.Errorf("want at most %v", maxTrackingCost)
	}
}

// measureCp returns how long cp takes for a durable copy of the volume's file.
func (s *storageBench) measureCp(b *testing.B) time.Duration {
	_, image := s.findDevice(b)
	copied := filepath.Join(b.TempDir(), "image")
	startedAt := time.Now()

	cp := exec.CommandContext(b.Context(), "sh", "-c", `cp --reflink=never "$0" "$1" && sync "$1"`, image, copied)
	if out, err := cp.CombinedOutput(); err != nil {
		b.Fatalf("cp: %v: %s", err, out)
	}

	took := time.Since(startedAt)
	os.Remove(copied)
	b.ReportMetric(took.Seconds(), "s/cp")

	return took
}

// measureDowntime returns the longest time between two transactions during disturb, and until the load has resumed.
func (s *storageBench) measureDowntime(b *testing.B, disturb func()) time.Duration {
	query := func(sql string) string { return strings.TrimSpace(s.try(s.db.formatExec("psql", "-Atc", sql)...)) }

	since := query("SELECT max(mtime) FROM pgbench_history")

	disturb()
	testkit.Eventually(b, "the load has resumed", func() bool {
		return query("SELECT max(mtime) > pg_postmaster_start_time() FROM pgbench_history") == "t"
	})

	out := query(`SELECT extract(epoch FROM max(gap)) FROM (SELECT mtime - lag(mtime) OVER (ORDER BY mtime) gap
FROM pgbench_history WHERE mtime >= '` + since + `') gaps`)

	downtime, err := time.ParseDuration(out + "s")
	if err != nil {
		b.Fatalf("psql printed %q", out)
	}

	return downtime
}

// measureStep returns for how long the volume is in a step while do runs.
func (s *storageBench) measureStep(b *testing.B, isInStep func(*api.Volume) bool, do func()) time.Duration {
	ticks := time.NewTicker(250 * time.Millisecond)
	defer ticks.Stop()

	done := make(chan struct{})
	go func() {
		defer close(done)
		do()
	}()

	var took time.Duration

	for last := time.Now(); ; last = time.Now() {
		select {
		case <-done:
			return took
		case <-ticks.C:
		}

		if isInStep(s.getVolume(b)) {
			took += time.Since(last)
		}
	}
}

func (s *storageBench) measureMove(b *testing.B, cp time.Duration) {
	restart := s.measureDowntime(b, func() {
		s.must(b, s.db.formatExec("psql", "-c", "checkpoint")...) // as before_copy does for the move
		s.must(b, "restart", "app/db")
	})

	isInFirstRound := func(v *api.Volume) bool {
		current := v.Status.CurrentCopy()
		return current.Phase == api.CopyRunning && current.Round <= 1
	}

	var copied time.Duration

	s.module.write(b, formatBenchDatabase("db", "4Gi", `node = "w2"`))
	move := s.measureDowntime(b, func() { copied = s.measureStep(b, isInFirstRound, func() { s.module.apply(b) }) })

	if st := s.getVolume(b).Status; st.Node != "w2" {
		b.Fatalf("the volume has not moved: %+v", st.CurrentCopy())
	}

	b.ReportMetric(restart.Seconds(), "s/restart-down")
	b.ReportMetric(move.Seconds(), "s/move-down")
	b.ReportMetric(copied.Seconds()/cp.Seconds(), "move-copy/cp")
	b.Logf(
		"a move was down for %s, and a restart for %s; its first round took %s, and cp %s",
		move,
		restart,
		copied,
		cp,
	)

	if move > restart+maxExtraDowntime {
		b.Errorf("want at most %s more than the restart", maxExtraDowntime)
	}
}

func (s *storageBench) measureBackups(b *testing.B, cp time.Duration) {
	s.putSecret(b, "backup", s3test.Secret("bench"))

	s3 := s3test.StartAt(b, findOwnAddress(b, s.serverAddress(b, "s1")))
	s.module.write(b, formatBenchDatabase("db", "4Gi", fmt.Sprintf(`node = "w2"
  backup = { to = %q, secret = { name = "backup" }, schedule = "@yearly" }`, s3.Location("bench"))))

	isCopying := func(v *api.Volume) bool { return v.Status.Backup.Run.Step == api.StepCopying }
	copied := s.measureStep(b, isCopying, func() {
		s.module.apply(b)

		for run := (api.BackupRun{}); run.EndedAt.IsZero(); run = s.getVolume(b).Status.Backup.Run {
			time.Sleep(time.Second) // the first backup starts by itself
		}
	})

	first := s.getVolume(b).Status.Backup.Run
	if out, err := s.command(b.Context(), "volume", "backup", "db").CombinedOutput(); err != nil {
		b.Fatalf("%v: %s", err, out)
	}

	second := s.getVolume(b).Status.Backup.Run
	frozen := time.Duration(max(first.FrozenMillis, second.FrozenMillis)) * time.Millisecond

	b.ReportMetric(frozen.Seconds(), "s/frozen")
	b.ReportMetric(copied.Seconds()/cp.Seconds(), "shadow-copy/cp")
	b.Logf("backups froze writes for %d and %d ms; all rounds of the first took %s",
		first.FrozenMillis, second.FrozenMillis, copied)

	if first.Reason != "" || frozen > maxFreeze {
		b.Errorf("want at most %s, and no problem %q", maxFreeze, first.Message)
	}
}

// copiedVolume is a copy of the volume default/db in another namespace.
const copiedVolume = `
resource "clusterd_namespace" "staging" { name = "staging" }

resource "clusterd_volume" "copy" {
  namespace           = clusterd_namespace.staging.name
  name                = "copy"
  size                = "4Gi"
  node                = "w1"
  deletion_protection = false
  from                = { backup_of = "default/db" }
}
`

// BenchmarkStorageCopy measures how long another namespace waits for a copy of 2 GiB of PostgreSQL, beside restic
// restore into a directory. The second copy has a command that anonymizes nothing, so it shows the cost of the
// temporary volume. CLUSTERD_SCALE is another scale of pgbench.
func BenchmarkStorageCopy(b *testing.B) {
	testkit.Require(b, testkit.Program("restic"))

	scale, _ := strconv.Atoi(cmp.Or(os.Getenv("CLUSTERD_SCALE"), "137"))

	c := startClusterWith(b, "copies", 1, 1)
	c.loadImages(b, "postgres-15")
	c.putSecret(b, "backup", s3test.Secret("bench"))

	s3 := s3test.StartAt(b, findOwnAddress(b, c.serverAddress(b, "s1")))
	formatOriginal := func(content string) string {
		return formatBenchDatabase("db", "4Gi", fmt.Sprintf(`
  backup = { to = %q, secret = { name = "backup" }, schedule = "@yearly", max_freeze = "1m" }
  share  = { with = ["staging"], %s }`, s3.Location("bench"), content))
	}

	original := c.terraform(b, formatOriginal("all_data = true"))
	original.apply(b)
	benchDatabase{c, "db"}.initialize(b, scale)

	if out, err := c.command(b.Context(), "volume", "backup", "db").CombinedOutput(); err != nil {
		b.Fatalf("%v: %s", err, out)
	}

	// The copy is durable when it is ready, so the plain restore is flushed, too.
	target := b.TempDir()
	restore := exec.CommandContext(b.Context(), "sh", "-c",
		`restic --no-cache --no-lock -r "$0" restore latest --target "$1" && sync -f "$1"`,
		s3.Location("bench")+"/default/db", target)
	restore.Env = os.Environ()

	for key, value := range s3test.Secret("bench") {
		restore.Env = append(restore.Env, key+"="+value)
	}

	syscall.Sync()

	startedAt := time.Now()

	if out, err := restore.CombinedOutput(); err != nil {
		b.Fatalf("restic restore: %v: %s", err, out)
	}

	plain := time.Since(startedAt)
	os.RemoveAll(target)

	// The times of the cluster leave out the start of Terraform.
	measureCopy := func() time.Duration {
		staging := c.terraform(b, copiedVolume)
		staging.limit = 10 * time.Minute
		staging.apply(b)

		v := getIn(b, c, api.Volumes, "staging")[0]
		took := cmp.Or(v.Status.Backup.Restore.EndedAt, time.Now()).Sub(v.Meta.CreatedAt)
		staging.must(b, "destroy", "-auto-approve", "-no-color")

		return took
	}

	direct := measureCopy()

	original.write(b, formatOriginal(`anonymize = { image = "postgres:15", command = ["true"] }`))
	original.apply(b)

	anonymized := measureCopy()

	b.ReportMetric(0, "ns/op")
	b.ReportMetric(plain.Seconds(), "s/restic")
	b.ReportMetric(direct.Seconds()/plain.Seconds(), "copy/restic")
	b.ReportMetric(anonymized.Seconds()/plain.Seconds(), "anonymized/restic")
	b.Logf("restic restore took %s, a copy %s, and an anonymized one %s", plain, direct, anonymized)

	if direct.Seconds() > maxCopyCost*plain.Seconds() {
		b.Errorf("want a copy within %v times restic restore", maxCopyCost)
	}
}
