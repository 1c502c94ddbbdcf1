package server

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestFrozenFiles(t *testing.T) {
	frozen.Each(t, "server", func(t *testing.T, a *frozen.Archive) {
		frozen.DecodeFiles[keys.Set](t, a, "server/"+keysFile)
		frozen.Decode[Snapshot](t, "the header of the snapshot", a.ReadSnapshot(t, "snapshot.json"))

		if !a.IsComplete {
			return
		}

		frozen.DecodeFiles[lastRun](t, a, "server/"+lastRunFile)
		frozen.DecodeFiles[restoreNotes](t, a, "restored/"+restoreNotesFile)

		if !a.Has(t, "restored/"+singleMemberFile) {
			t.Errorf("the restore has left no %s", singleMemberFile)
		}

		removal, _ := errors.AsType[*apiserver.RemovedError](checkRemoved(a.Extract(t, "removed-server")))
		if api.Deref(removal).By != "user:admin" {
			t.Errorf("the removed server finds the removal %+v, want that by user:admin", removal)
		}
	})
}

func TestFrozenSnapshotRestores(t *testing.T) {
	frozen.EachComplete(t, func(t *testing.T, a *frozen.Archive) {
		dir := restoreFrozen(t, a, RestoreConfig{Passphrase: frozen.Passphrase})

		restored, err := os.ReadFile(filepath.Join(dir, keysFile))
		if err != nil || !bytes.Equal(restored, a.Read(t, "server/"+keysFile)) {
			t.Errorf("the restored keys differ from those of the server (error %v)", err)
		}

		state, err := ReadDataDir(dir)
		if err != nil {
			t.Fatal(err)
		}

		var apps []*api.App

		for _, o := range state.Objects {
			if app, isApp := o.(*api.App); isApp {
				apps = append(apps, app)
			}
		}

		checkFrozenApps(t, a, apps)
	})
}

func TestFrozenServerOpens(t *testing.T) {
	testkit.SkipIfShort(t, "it waits for elections of etcd")

	frozen.Each(t, "server", func(t *testing.T, a *frozen.Archive) {
		own := a.Extract(t, "server")
		restored := restoreFrozen(t, a, RestoreConfig{KeysFile: filepath.Join(own, keysFile)})

		for name, dir := range map[string]string{"own directory": own, "restored snapshot": restored} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				checkFrozenApps(t, a, listAppsOf(t, dir))
			})
		}
	})
}

// restoreFrozen restores the snapshot of an archive with the keys of c, and returns the data directory.
func restoreFrozen(t *testing.T, a *frozen.Archive, c RestoreConfig) string {
	t.Helper()

	c.Config = Config{Name: "s1", DataDir: t.TempDir(), Advertise: "127.0.0.1", NoSync: true}
	c.Snapshot = a.Extract(t, frozen.Snapshot)

	if _, err := Restore(c); err != nil {
		t.Fatal(err)
	}

	return c.DataDir
}

// listAppsOf opens a data directory, and returns its apps. Only the API runs: the other parts would contact the
// machines of the archive, and act on deadlines that have passed since.
func listAppsOf(t *testing.T, dir string) []*api.App {
	t.Helper()

	cfg := Config{Name: "s1", DataDir: dir, Listen: "127.0.0.1:0", Gossip: "127.0.0.1:0"}
	withEtcd(t)(&cfg)

	s, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer s.close()

	var running sync.WaitGroup
	defer running.Wait()

	ctx, stop := context.WithCancel(t.Context())
	defer stop()

	running.Go(func() { _ = s.api.Run(ctx) }) // the list reports a failure

	apps, _, err := client.Of(s.system, api.Apps).List(ctx, "", nil)
	if err != nil {
		t.Fatal(err)
	}

	return apps
}

func checkFrozenApps(t *testing.T, a *frozen.Archive, apps []*api.App) {
	t.Helper()

	isFound := map[string]bool{}
	for _, app := range apps {
		isFound[app.Meta.Namespace+"/"+app.Meta.Name] = true
	}

	for _, e := range a.ListEntries(t, "/c/apps/") {
		if name := strings.TrimPrefix(e.Key, "/c/apps/"); !isFound[name] {
			t.Errorf("app %s is missing", name)
		}
	}
}
