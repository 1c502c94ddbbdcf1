package server

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

// ClusterIDPath returns the file in which a server with a file of settings records the ID of its cluster, such as
// /etc/clusterd/server.state/cluster-id. It is beside the settings, because it must outlast the data directory, whose
// disk may be lost or not mounted. It has its own directory, because the server must not be able to write its settings.
func ClusterIDPath(settingsFile string) string {
	return filepath.Join(strings.TrimSuffix(settingsFile, ".hcl")+".state", "cluster-id")
}

// checkMayCreateCluster returns an error if the server has belonged to a cluster. A new one at the same address would
// look healthy and be empty, and its nodes and clients would not trust it.
func (c Config) checkMayCreateCluster() error {
	if c.SettingsFile == "" {
		return nil
	}

	path := ClusterIDPath(c.SettingsFile)

	id, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}

	if err != nil {
		return fmt.Errorf("check whether this server has belonged to a cluster: %w", err)
	}

	return fmt.Errorf(`%s has no data, but this server belongs to the cluster %.16s, so it creates no new one.
If the disk with its data is not mounted, mount it.
If other servers run, set join in %s, and get a token: clusterd token create --role server --machine %s
If none runs, restore a snapshot with clusterd snapshot restore.
To create a new, empty cluster instead: sudo rm %s`,
		c.DataDir, strings.TrimSpace(string(id)), c.SettingsFile, c.Name, path)
}

// recordClusterID writes the file that checkMayCreateCluster reads.
func (s *Server) recordClusterID(ctx context.Context) error {
	if s.cfg.SettingsFile == "" {
		return nil
	}

	id, err := snapshotSource{s}.ClusterID(ctx)
	if err != nil {
		return err
	}

	path := ClusterIDPath(s.cfg.SettingsFile)
	if recorded, _ := os.ReadFile(path); string(recorded) == id+"\n" { // an unreadable one is replaced
		return nil
	}

	return atomicfile.WritePublic(path, []byte(id+"\n"))
}
