package etcd

import (
	"context"
	"fmt"
	"io"
	"path/filepath"

	"go.etcd.io/etcd/etcdutl/v3/snapshot"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

var _ store.Snapshotter = (*Embedded)(nil)

// Snapshot writes the whole store at one revision, followed by its SHA-256. Use Restore to
// read it.
func (s *Embedded) Snapshot(ctx context.Context, w io.Writer) error {
	r, err := s.kv.Snapshot(ctx)
	if err != nil {
		return wrap("snapshot", err)
	}
	defer r.Close()

	if _, err := io.Copy(w, r); err != nil {
		return wrap("snapshot", err)
	}

	return nil
}

// restoredBump is added to the revision by a restore, so that revisions which were used
// after the snapshot are not used again.
const restoredBump = 1_000_000_000

// Restore creates the data directory of a single-member cluster from a snapshot. Watches
// that started earlier have to list again.
func Restore(path string, c Config) error {
	url := peerURL(c.PeerAddress)

	err := snapshot.NewV3(zap.New(logCore{log: c.logger()})).Restore(snapshot.RestoreConfig{
		SnapshotPath:        path,
		Name:                c.Name,
		OutputDataDir:       c.Dir,
		PeerURLs:            []string{url},
		InitialCluster:      c.Name + "=" + url,
		InitialClusterToken: embed.NewConfig().InitialClusterToken,
		RevisionBump:        restoredBump,
		MarkCompacted:       true,
	})
	if err != nil {
		return fmt.Errorf("restore the store: %w", err)
	}

	return nil
}

// InspectSnapshot returns the revision and the number of keys of a snapshot.
func (*Embedded) InspectSnapshot(path string) (revision int64, keys int, err error) {
	st, err := snapshot.NewV3(zap.NewNop()).Status(filepath.Clean(path))
	if err != nil {
		return 0, 0, fmt.Errorf("read the snapshot: %w", err)
	}

	return st.Revision, st.TotalKey, nil
}

// Recover makes the member with the data of c the only member of its cluster. It is the
// last resort when most members are lost. Writes that this member has not received are
// lost, too.
func Recover(ctx context.Context, c Config) error {
	c.singleMember = true

	s, err := Open(ctx, c)
	if err != nil {
		return err
	}

	return s.Close()
}
