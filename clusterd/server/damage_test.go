package server

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestDamagedFilesHaveAWayOut also checks that a server without its store does not create an empty
// cluster with its old keys, in which its nodes would be strangers.
func TestDamagedFilesHaveAWayOut(t *testing.T) {
	etcd := withEtcd(t)
	t.Parallel()

	dir := t.TempDir()
	_, stop := start(t, dir, etcd)
	stop()

	cfg := Config{Name: "s1", DataDir: dir, Listen: "127.0.0.1:0", Gossip: "127.0.0.1:0"}
	etcd(&cfg)

	empty := func(path string) error { return os.WriteFile(path, nil, 0o600) }

	// The server reads each of these before the previous one.
	for _, c := range []struct {
		file   string
		damage func(path string) error
	}{
		{storeDir, os.RemoveAll},
		{restoreNotesFile, empty},
		{keysFile, empty},
		{storeMembersFile, empty},
	} {
		if err := c.damage(filepath.Join(dir, c.file)); err != nil {
			t.Fatal(err)
		}

		_, err := Open(t.Context(), cfg)
		if !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), c.file) ||
			!strings.Contains(err.Error(), "clusterd delete server s1") {
			t.Errorf("%s: got %v, want damage with the file and the way out", c.file, err)
		}
	}
}

// The first run keeps its state in memory, so it leaves all files but the store.
func TestServerWithoutItsStoreStartsNoEmptyCluster(t *testing.T) {
	t.Parallel()

	s, stop := start(t, t.TempDir())
	stop()

	cfg := s.cfg
	cfg.InMemory = false
	cfg.Peer = testkit.FreeAddress(t)

	if _, err := Open(t.Context(), cfg); !errors.Is(err, ErrDamaged) {
		t.Errorf("got %v, want damage", err)
	}
}
