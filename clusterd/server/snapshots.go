package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/etcdstore"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/server/snapshots"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/cron"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
)

// SnapshotsDir in the data directory has the scheduled snapshots.
const SnapshotsDir = "snapshots"

// KeysPath returns the keys.json in a data directory, which opens the scheduled snapshots.
func KeysPath(dataDir string) string { return filepath.Join(dataDir, keysFile) }

// SnapshotsOff is the schedule that saves no snapshots.
const SnapshotsOff = "off"

// Snapshots configures the scheduled snapshots. Servers with an external etcd save none.
type Snapshots struct {
	Schedule   string // in the syntax of cron, in UTC; empty means SnapshotsOff
	Keep       snapshots.Retention
	To         string // a restic repository that gets them, too
	SecretFile string // with its password and credentials
}

func (c Snapshots) isOff() bool { return c.Schedule == "" || c.Schedule == SnapshotsOff }

// check returns an error for invalid settings. The secret file and the repository are checked at each upload, so
// that they never keep a server from starting.
func (c Snapshots) check(etcd Etcd) error {
	switch {
	case c.To != "" && etcd.isSet():
		return errors.New("--snapshot-to cannot be used with --etcd-endpoints: back up the etcd with etcdctl")
	case c.To != "" && c.isOff():
		return errors.New("--snapshot-to needs a --snapshot-schedule")
	case c.isOff():
		return nil
	case c.Keep.Last < 1 || c.Keep.Daily < 0:
		return fmt.Errorf(
			"--snapshot-keep-last must be at least 1, and --snapshot-keep-daily 0 or more, got %d and %d",
			c.Keep.Last, c.Keep.Daily)
	}

	if _, err := cron.Parse(c.Schedule, ""); err != nil {
		return fmt.Errorf("--snapshot-schedule must be a cron schedule or %s: %w", SnapshotsOff, err)
	}

	if err := restic.CheckLocation(c.To); c.To != "" && err != nil {
		return fmt.Errorf("--snapshot-to: %w", err)
	}

	return nil
}

// newSnapshotSaver returns nil if this server saves no snapshots.
func (s *Server) newSnapshotSaver() (*snapshots.Saver, error) {
	cfg := s.cfg.Snapshots
	if cfg.isOff() || s.cfg.Etcd.isSet() || s.cfg.InMemory {
		return nil, nil
	}

	schedule, err := cron.Parse(cfg.Schedule, "")
	if err != nil {
		return nil, err
	}

	return snapshots.NewSaver(snapshots.Config{
		Source:     snapshotSource{s},
		Server:     s.cfg.Name,
		Schedule:   schedule,
		Keep:       cfg.Keep,
		Dir:        filepath.Join(s.cfg.DataDir, SnapshotsDir),
		StagingDir: filepath.Join(s.cfg.DataDir, spoolDir, "upload"),
		KeysFile:   KeysPath(s.cfg.DataDir),
		// This file must disappear with the store, so that a new or restored cluster starts a new series of snapshots.
		SeriesFile:   filepath.Join(s.cfg.DataDir, storeDir, "snapshot-series"),
		UploadedFile: filepath.Join(s.cfg.DataDir, storeDir, "snapshot-repository"),
		To:           cfg.To,
		SecretFile:   cfg.SecretFile,
		Log:          s.log.Named("snapshots"),
	}), nil
}

// saveSnapshots saves the scheduled snapshots, from when the server is ready until ctx ends.
func (s *Server) saveSnapshots(ctx context.Context) error {
	if s.snapshots == nil {
		return nil
	}

	select {
	case <-s.ready:
		s.snapshots.Run(ctx)
	case <-ctx.Done():
	}

	return nil
}

// snapshotSource adapts the server to snapshots.Source.
type snapshotSource struct{ server *Server }

// WriteSnapshot writes a snapshot without a passphrase.
func (s snapshotSource) WriteSnapshot(ctx context.Context, w io.Writer) error {
	return s.server.api.Snapshot(ctx, "", func() io.Writer { return w })
}

// VerifySnapshot opens a snapshot as a restore does. It reads the keys from the file, which a restore would get, and
// not from the memory of the server.
func (snapshotSource) VerifySnapshot(path, keysFile string) error {
	_, _, err := VerifySnapshot(path, SnapshotKey{KeysFile: keysFile})
	return err
}

func (s snapshotSource) StoreSize() (int64, error) {
	info, err := os.Stat(etcdstore.DatabasePath(filepath.Join(s.server.cfg.DataDir, storeDir)))
	if err != nil {
		return 0, err
	}

	return info.Size(), nil
}

// ClusterID returns the beginning of the UID by which IsSameCluster compares clusters.
func (s snapshotSource) ClusterID(ctx context.Context) (string, error) {
	namespace, err := client.Of(s.server.system, api.Namespaces).Get(ctx, "", api.DefaultNamespace)
	if err != nil {
		return "", fmt.Errorf("identify the cluster: %w", err)
	}

	return api.ClusterID(&namespace.Meta), nil
}

// Role returns the role of this server, by which the saver decides whether to upload: only the leader does. A passive
// cluster, which was restored but not activated, must upload nothing, so its leader reports itself as a voter.
func (s snapshotSource) Role() api.ServerRole {
	role := s.server.api.Role()
	if role == api.ServerLeader && s.server.api.IsPassive() {
		return api.ServerVoter
	}

	return role
}
