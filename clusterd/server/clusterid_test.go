package server

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestServerThatLostItsDataCreatesNoCluster(t *testing.T) {
	t.Parallel()

	settings := filepath.Join(t.TempDir(), "server.hcl")
	useSettings := func(cfg *Config) { cfg.SettingsFile = settings }

	dir := t.TempDir()
	for range 2 { // the record does not prevent a start with the data
		_, stop := start(t, dir, useSettings)
		stop()
	}

	empty := t.TempDir()
	cfg := Config{Name: "s1", DataDir: empty, Listen: "127.0.0.1:0", Gossip: "127.0.0.1:0", InMemory: true}
	useSettings(&cfg)

	for range 2 { // systemd starts it again
		_, err := Open(t.Context(), cfg)
		if want := "rm " + ClusterIDPath(settings); err == nil || !strings.HasSuffix(err.Error(), want) {
			t.Fatalf("got %v, want a refusal that ends with %q", err, want)
		}
	}

	if err := os.Remove(ClusterIDPath(settings)); err != nil {
		t.Fatal(err)
	}

	start(t, empty, useSettings)
}
