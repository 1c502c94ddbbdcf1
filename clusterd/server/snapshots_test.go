package server

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/server/snapshots"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestScheduledSnapshotRestores restores a server in place, from its own snapshot. Its repository is broken.
func TestScheduledSnapshotRestores(t *testing.T) {
	dir := t.TempDir()
	etcd := withEtcd(t)
	schedule := func(c *Config) {
		c.Snapshots = Snapshots{
			Schedule:   "@yearly",
			Keep:       snapshots.Retention{Last: 1},
			To:         t.TempDir(),
			SecretFile: filepath.Join(dir, "missing.env"),
		}
	}

	// runUntilSaved returns the snapshots on the disk, and the configuration of the server.
	runUntilSaved := func() ([]string, Config) {
		s, stop := start(t, dir, etcd, schedule)
		defer stop()

		servers := client.Of(admin(t, s, dir), api.Servers)
		testkit.Eventually(t, "the status has a new snapshot, and the cause of the failed upload", func() bool {
			self, err := servers.Get(t.Context(), "", "s1")

			return err == nil && self.Status.Snapshots == s.snapshots.Status() &&
				!self.Status.Snapshots.SavedAt.IsZero() && strings.Contains(self.Status.Snapshots.Error, "missing.env")
		})

		files, err := filepath.Glob(filepath.Join(dir, SnapshotsDir, "*"))
		if err != nil {
			t.Fatal(err)
		}

		return files, s.cfg
	}

	before, cfg := runUntilSaved()
	if len(before) != 1 {
		t.Fatalf("got the snapshots %v, want one", before)
	}

	if err := os.RemoveAll(filepath.Join(dir, storeDir)); err != nil {
		t.Fatal(err)
	}

	if err := (snapshotSource{}).VerifySnapshot(before[0], KeysPath(t.TempDir())); err == nil {
		t.Error("the snapshot was verified without the keys that restore it, want an error")
	}

	head, err := Restore(RestoreConfig{Config: cfg, Snapshot: before[0], KeysFile: filepath.Join(dir, keysFile)})
	if err != nil {
		t.Fatal(err)
	}

	if head.Version != daemon.Version() || head.Level != api.Level {
		t.Errorf("got version %q and level %d, want %q and %d", head.Version, head.Level, daemon.Version(), api.Level)
	}

	restored, stop := start(t, dir, etcd, schedule)
	testkit.Eventually(t, "the restored server leads", func() bool { return restored.api.Role() == api.ServerLeader })

	if role := (snapshotSource{restored}).Role(); role == api.ServerLeader {
		t.Error("the restored cluster uploads snapshots before its activation")
	}

	if err := admin(t, restored, dir).Call(t.Context(), "POST", api.ActivatePath, nil, nil, nil); err != nil {
		t.Fatal(err)
	}

	stop()

	if after, _ := runUntilSaved(); len(after) != 2 {
		t.Errorf("got the snapshots %v, want %s and one of the restored cluster", after, before[0])
	}
}

func TestInvalidSnapshotSettings(t *testing.T) {
	keep := snapshots.Retention{Last: 1}

	cases := map[string]Snapshots{
		"--snapshot-schedule must":  {Schedule: "hourly", Keep: keep},
		"--snapshot-keep-last must": {Schedule: "@hourly"},
		"--snapshot-to: ":           {Schedule: "@hourly", Keep: keep, To: "rclone:remote:"},
		"--snapshot-to needs":       {Schedule: SnapshotsOff, To: "/backups"},
	}

	for want, settings := range cases {
		if err := settings.check(Etcd{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", settings, err, want)
		}
	}
}
