package snapshots

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/cron"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/s3test"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// source is a server whose snapshots are the name of its cluster, and a full stop.
type source struct {
	cluster string
	role    api.ServerRole
	size    int64
	isCut   bool // its snapshots lack their end
}

func (s *source) WriteSnapshot(_ context.Context, w io.Writer) error {
	content := s.cluster + "."
	if s.isCut {
		content = s.cluster
	}

	_, err := io.WriteString(w, content)

	return err
}

func (s *source) VerifySnapshot(path, _ string) error {
	if content, err := os.ReadFile(path); err != nil || !strings.HasSuffix(string(content), ".") {
		return errors.New("the snapshot is damaged")
	}

	return nil
}

func (s *source) StoreSize() (int64, error)                 { return s.size, nil }
func (s *source) ClusterID(context.Context) (string, error) { return s.cluster, nil }
func (s *source) Role() api.ServerRole                      { return s.role }

// newConfig returns the settings of a leader with a new store.
func newConfig(t *testing.T, cluster string) (Config, *source) {
	t.Helper()

	schedule, err := cron.Parse("@hourly", "")
	check(t, err)

	dir := t.TempDir()
	server := &source{cluster: cluster, role: api.ServerLeader}
	cfg := Config{
		Source:       server,
		Server:       "s1",
		Schedule:     schedule,
		Keep:         Retention{Last: 2, Daily: 2},
		Dir:          filepath.Join(dir, "snapshots"),
		StagingDir:   filepath.Join(dir, "upload"),
		KeysFile:     filepath.Join(dir, "keys.json"),
		SeriesFile:   filepath.Join(dir, "series"),
		UploadedFile: filepath.Join(dir, "uploaded"),
		SecretFile:   filepath.Join(dir, "snapshot.env"),
		Log:          hclog.NewNullLogger(),
	}
	check(t, os.WriteFile(cfg.KeysFile, []byte("keys of "+cluster), 0o600))

	return cfg, server
}

func check(t *testing.T, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}

// runFor runs a server for some virtual time.
func runFor(t *testing.T, cfg Config, d time.Duration) *Saver {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()

	saver := NewSaver(cfg)
	saver.readDisk = testkit.ReadEmptyDisk
	saver.Run(ctx)

	return saver
}

// checkFiles compares the days and times of all files in dir. Virtual time begins on the 1st at 00:00.
func checkFiles(t *testing.T, dir string, want ...string) {
	t.Helper()

	entries, err := os.ReadDir(dir)
	check(t, err)

	var got []string
	for _, entry := range entries {
		got = append(got, entry.Name()[len("200001"):len("20000101T0000")])
	}

	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("the snapshots differ (-want +got):\n%s", diff)
	}
}

func TestScheduleAndRetention(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, _ := newConfig(t, "shop")

		runFor(t, cfg, 10*time.Minute)
		runFor(t, cfg, 10*time.Minute)
		checkFiles(t, cfg.Dir, "01T0000")

		time.Sleep(46 * time.Hour)
		runFor(t, cfg, time.Minute)
		checkFiles(t, cfg.Dir, "01T0000", "02T2220")

		saver := runFor(t, cfg, 4*time.Hour)
		checkFiles(t, cfg.Dir, "02T2300", "03T0100", "03T0200")

		registry := prometheus.NewPedanticRegistry()
		registry.MustRegister(saver)

		families, err := registry.Gather()
		check(t, err)

		due := time.Date(2000, 1, 3, 3, 0, 0, 0, time.UTC)
		if got := families[1].GetMetric()[0].GetGauge().GetValue(); got != float64(due.Unix()) {
			t.Errorf("got %s %.0f, want %d", families[1].GetName(), got, due.Unix())
		}
	})
}

func TestFailureKeepsEarlierSnapshots(t *testing.T) {
	cases := map[string]struct {
		fault source
		want  string
	}{
		"damaged snapshot": {fault: source{isCut: true}, want: "damaged"},
		"full disk":        {fault: source{size: 1 << 55}, want: "free space"},
	}

	for name, test := range cases {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cfg, server := newConfig(t, "shop")
				cfg.Keep = Retention{Last: 1}
				good := runFor(t, cfg, time.Minute).Status()

				*server = test.fault

				status := runFor(t, cfg, 2*time.Hour).Status()
				if !strings.Contains(status.Error, test.want) || status.SavedAt != good.SavedAt {
					t.Errorf("got the status %+v, want %q and the first snapshot", status, test.want)
				}

				checkFiles(t, cfg.Dir, "01T0000")
			})
		})
	}
}

func TestLeftoverOfKilledServerIsRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, _ := newConfig(t, "shop")
		check(t, os.MkdirAll(cfg.Dir, 0o700))
		check(t, os.WriteFile(filepath.Join(cfg.Dir, ".19991231T230000Z-abcdefgh.snap-123"), nil, 0o600))

		runFor(t, cfg, time.Minute)
		checkFiles(t, cfg.Dir, "01T0000")
	})
}

func TestSnapshotFromTheFutureDelaysNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, _ := newConfig(t, "shop")
		check(t, os.MkdirAll(cfg.Dir, 0o700))
		check(t, os.WriteFile(cfg.SeriesFile, []byte("abcdefgh"), 0o600))
		check(t, os.WriteFile(filepath.Join(cfg.Dir, "20990109T090000Z-abcdefgh.snap"), nil, 0o600))

		runFor(t, cfg, time.Minute)
		checkFiles(t, cfg.Dir, "01T0000", "09T0900")
	})
}

func TestNewStoreKeepsSnapshotsOnTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, _ := newConfig(t, "shop")
		cfg.Keep = Retention{Last: 1}
		runFor(t, cfg, time.Minute)

		check(t, os.Remove(cfg.SeriesFile))
		runFor(t, cfg, 2*time.Hour)
		checkFiles(t, cfg.Dir, "01T0000", "01T0200")
	})
}

func TestNewClusterKeepsSnapshotsInTheRepository(t *testing.T) {
	testkit.Require(t, testkit.Program("restic"))
	testkit.SkipIfRacing(t, "restic does the work")

	ctx := t.Context()
	s3 := s3test.Start(t)

	newSaver := func(cluster, password string) (*Saver, *source) {
		cfg, server := newConfig(t, cluster)
		cfg.Keep = Retention{Last: 1}
		cfg.To = s3.Location("cluster")

		var secret strings.Builder
		for key, value := range s3test.Secret(password) {
			secret.WriteString(key + "=" + value + "\n")
		}

		check(t, os.WriteFile(cfg.SecretFile, []byte(secret.String()), 0o600))

		saver := NewSaver(cfg)
		saver.readDisk = testkit.ReadEmptyDisk
		check(t, saver.saveIfDue(ctx))

		return saver, server
	}

	lost, server := newSaver("lost", "right")
	server.role = api.ServerVoter
	check(t, lost.uploadIfDue(ctx))

	if keys := s3.Keys(t, ""); len(keys) > 0 {
		t.Fatalf("a follower has uploaded %v", keys)
	}

	server.role = api.ServerLeader
	check(t, lost.uploadIfDue(ctx))

	stranger, _ := newSaver("stranger", "wrong")
	if err := stranger.uploadIfDue(ctx); !errors.Is(err, restic.ErrWrongPassword) {
		t.Errorf("got %v, want %v", err, restic.ErrWrongPassword)
	}

	empty, _ := newSaver("empty", "right")
	for range 2 {
		empty.saved.time = empty.saved.time.Add(time.Hour)
		check(t, empty.uploadIfDue(ctx))
	}

	repository, err := OpenRepository(lost.cfg.To, lost.cfg.SecretFile)
	check(t, err)

	all, err := List(ctx, repository)
	check(t, err)

	if len(all) != 2 || all[0].Cluster != "lost" || !all[1].Time.Equal(empty.Status().UploadedAt) {
		t.Fatalf("got the snapshots %+v, want that of the lost cluster and the last of the empty one", all)
	}

	dir := t.TempDir()
	check(t, repository.Restore(ctx, all[0].ID, dir, nil))

	for name, want := range map[string]string{SnapshotName: "lost.", KeysName: "keys of lost"} {
		if got, err := os.ReadFile(filepath.Join(dir, name)); string(got) != want {
			t.Errorf("%s has %q, %v, want %q", name, got, err, want)
		}
	}
}

func TestShareThatIsNotMountedGetsNoSnapshot(t *testing.T) {
	testkit.Require(t, testkit.Program("restic"))
	testkit.SkipIfRacing(t, "restic does the work")

	cfg, _ := newConfig(t, "shop")
	cfg.To = filepath.Join(t.TempDir(), "cluster")
	check(t, os.WriteFile(cfg.SecretFile, []byte("RESTIC_PASSWORD=right"), 0o600))

	startAndUpload := func() error {
		saver := NewSaver(cfg)
		saver.readDisk = testkit.ReadEmptyDisk
		check(t, saver.saveIfDue(t.Context()))

		return saver.uploadIfDue(t.Context())
	}

	check(t, startAndUpload())
	check(t, os.RemoveAll(cfg.To))

	if err := startAndUpload(); !errors.Is(err, restic.ErrEmptied) {
		t.Errorf("got %v, want %v", err, restic.ErrEmptied)
	}

	cfg.To += "-2"

	check(t, startAndUpload())
}

func TestChoose(t *testing.T) {
	all := []Uploaded{
		{Snapshot: restic.Snapshot{ID: "aa01"}, Cluster: "lost"},
		{Snapshot: restic.Snapshot{ID: "aa02"}, Cluster: "lost"},
		{Snapshot: restic.Snapshot{ID: "bb03"}, Cluster: "empty"},
	}

	now := time.Now()
	postdated := []Uploaded{
		{Snapshot: restic.Snapshot{ID: "aa02", Time: now.Add(-time.Hour)}},
		{Snapshot: restic.Snapshot{ID: "aa03", Time: now.AddDate(1, 0, 0)}},
	}

	cases := map[string]struct {
		all      []Uploaded
		id, want string
	}{
		"latest of one cluster":      {all: all[:2], id: Latest, want: "aa02"},
		"latest of two clusters":     {all: all, id: Latest},
		"latest after a wrong clock": {all: postdated, id: Latest},
		"ID after a wrong clock":     {all: postdated, id: "aa02", want: "aa02"},
		"latest of none":             {id: Latest},
		"ID":                         {all: all, id: "aa01", want: "aa01"},
		"ambiguous ID":               {all: all, id: "aa"},
		"unknown ID":                 {all: all, id: "cc"},
	}

	for name, test := range cases {
		got, err := Choose(slices.Clone(test.all), test.id, now)
		if got.ID != test.want || (err == nil) != (test.want != "") {
			t.Errorf("%s: got %q, %v, want %q", name, got.ID, err, test.want)
		}
	}
}
