package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/etcdstore"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/scratch"
)

// Snapshot is the metadata of a snapshot.
type Snapshot = apiserver.Snapshot

// OpenSnapshot checks the hash of a snapshot and returns its metadata. It extracts the store to the file
// db unless that is empty.
func OpenSnapshot(path, db string) (Snapshot, error) { return apiserver.OpenSnapshot(path, db) }

// singleMemberFile in the data directory makes the next start remove all other servers from
// the cluster, because they are no longer members of the store.
const singleMemberFile = "single-member"

// State has the objects of a cluster for PlanRestore. IsPlanned selects the kinds that it needs.
type State struct {
	Objects  []api.Any
	Revision int64
	Source   string // where they are from, for people
}

// ReadSnapshot returns the state in a snapshot.
func ReadSnapshot(path string) (state State, err error) {
	dir, err := scratch.Create(os.MkdirTemp, "clusterd-snapshot-")
	if err != nil {
		return state, err
	}
	defer os.RemoveAll(dir)

	db := filepath.Join(dir, "db")
	if _, err := OpenSnapshot(path, db); err != nil {
		return state, err
	}

	state.Source = path
	state.Objects, state.Revision, err = etcdstore.ReadObjects(db, IsPlanned)

	return state, err
}

// ReadDataDir returns the state in the data directory of a stopped server. After a crash it may lack
// the writes of the last second.
func ReadDataDir(dir string) (state State, err error) {
	db := etcdstore.DatabasePath(filepath.Join(dir, storeDir))

	state.Source = dir
	state.Objects, state.Revision, err = etcdstore.ReadObjects(db, IsPlanned)

	return state, err
}

// HasEmbeddedStore reports whether dir is the data directory of a server without an external etcd.
func HasEmbeddedStore(dir string) bool { return fileExists(filepath.Join(dir, storeDir)) }

// restoreNotesFile in the data directory has the restoreNotes until the first start after a restore.
const restoreNotesFile = "restore-notes.json"

// restoreNotes are the parts of a restore that the restored server carries out.
type restoreNotes struct {
	KeptPods        []*api.Pod `json:"kept_pods"`        // still run, and replace those in the snapshot
	ReplacedVolumes []api.Ref  `json:"replaced_volumes"` // have got other data since the snapshot
	// Revocations are repeated, so that no revoked credential is valid again.
	Revocations []apiserver.Revocation `json:"revocations,omitempty"`
	// PassiveSince is the time of the restore, or zero if that activates the cluster. It is nil without a restore.
	PassiveSince *time.Time `json:"passive_since"`
}

// loadRestoreNotes returns the contents of restoreNotesFile, if it exists.
func loadRestoreNotes(dir string) (notes restoreNotes, err error) {
	encoded, err := os.ReadFile(filepath.Join(dir, restoreNotesFile))
	if errors.Is(err, fs.ErrNotExist) {
		return notes, nil
	}

	if err != nil {
		return notes, err
	}

	if err := json.Unmarshal(encoded, &notes); err != nil {
		return notes, fmt.Errorf("%w: decode %s: %w", ErrDamaged, restoreNotesFile, err)
	}

	return notes, nil
}

// saveRestoreNotes writes restoreNotesFile.
func saveRestoreNotes(dir string, c RestoreConfig) error {
	notes := restoreNotes{
		KeptPods:        c.Plan.Kept,
		ReplacedVolumes: c.Plan.OtherData,
		Revocations:     c.Plan.Revoked,
		PassiveSince:    new(api.Now()),
	}
	if c.Activate {
		notes.PassiveSince = &time.Time{}
	}

	encoded, err := json.Marshal(notes)
	if err != nil {
		return err
	}

	return atomicfile.Write(filepath.Join(dir, restoreNotesFile), encoded)
}

// RestoreConfig configures a restore.
type RestoreConfig struct {
	Config            // uses Name, DataDir, Advertise and Peer of the restored server
	Snapshot   string // path of the snapshot
	Passphrase string // content of the passphrase file; alternative: KeysFile
	KeysFile   string // keys.json of a server of the cluster
	// Plan may be zero. Then nodes stop all pods that are newer than the snapshot.
	Plan RestorePlan
	// Activate says that the original cluster is off for good. Otherwise the restored one is passive: it does nothing
	// that would compete with the original, such as uploading backups or starting scheduled jobs.
	Activate bool
}

// Restore writes a snapshot to an empty data directory. A server that starts with it is a
// single-member cluster. The files get the owner of the directory.
func Restore(c RestoreConfig) (head Snapshot, err error) {
	cfg, err := c.withDefaults()
	if err != nil {
		return head, err
	}

	const advice = "restore the etcd cluster, with " +
		"etcdutl snapshot restore --bump-revision $(date +%s000) --mark-compacted"
	if err := checkEmbedded(cfg.DataDir, advice); err != nil {
		return head, err
	}

	if fileExists(filepath.Join(cfg.DataDir, storeDir)) {
		return head, fmt.Errorf("%s already has a store: move it away first, or use another --data-dir", cfg.DataDir)
	}

	// Validate everything before creating the directory.
	head, set, err := VerifySnapshot(c.Snapshot, SnapshotKey{Passphrase: c.Passphrase, KeysFile: c.KeysFile})
	if err != nil {
		return head, err
	}

	if err := CheckSnapshotLevel(head, cfg.Level); err != nil {
		return head, err
	}

	s := &Server{cfg: cfg, log: cfg.Log}
	if _, err := s.setAddresses(cfg.Listen); err != nil { // for newStoreConfig
		return head, err
	}

	return head, s.restoreDataDir(c, set)
}

// restoreDataDir writes the store of a snapshot and its keys to the data directory.
func (s *Server) restoreDataDir(c RestoreConfig, set *keys.Set) error {
	dir := s.cfg.DataDir
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("create the data directory: %w", err)
	}

	db := filepath.Join(dir, "restore.db")
	if err := atomicfile.Remove(db); err != nil { // from an interrupted restore
		return err
	}

	defer os.Remove(db)

	head, err := OpenSnapshot(c.Snapshot, db)
	if err != nil {
		return err
	}

	// The server would refuse a store with an unreadable object. This reads the file in the data directory, because the
	// temporary directory may be too small for it.
	if _, _, err := etcdstore.ReadObjects(db, func(api.Info) bool { return false }); err != nil {
		return err
	}

	if err := saveRestoreNotes(dir, c); err != nil {
		return err
	}

	// The list of members is nil, because the server joins no other servers.
	if err := etcdstore.Restore(db, head.Revision, s.newStoreConfig(nil)); err != nil {
		return err
	}

	if err := set.Save(filepath.Join(dir, keysFile)); err != nil {
		return err
	}

	if err := markSingleMember(dir); err != nil {
		return err
	}

	// This marker makes the first start create an admin token.
	if err := atomicfile.Write(filepath.Join(dir, adminTokenDueFile), nil); err != nil {
		return err
	}

	return chownToDirOwner(dir)
}

// Recover makes a stopped server a single-member cluster that keeps its state. This is for
// clusters that have permanently lost the majority of their servers.
func Recover(ctx context.Context, cfg Config) error {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return err
	}

	if err := checkEmbedded(cfg.DataDir, "recover the etcd cluster as described in its documentation"); err != nil {
		return err
	}

	if _, err := os.Stat(filepath.Join(cfg.DataDir, storeDir)); err != nil {
		return fmt.Errorf("--data-dir %s has no store: %w", cfg.DataDir, err)
	}

	s := &Server{cfg: cfg, log: cfg.Log}
	if _, err := s.setAddresses(cfg.Listen); err != nil { // for newStoreConfig
		return err
	}

	err = etcdstore.Recover(ctx, s.newStoreConfig(nil))
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf(
			"the port of the store is in use: stop the server first, for example with systemctl stop clusterd: %w",
			err,
		)
	}

	if err != nil {
		return cfg.explainDamage(err)
	}

	// The recovery has changed files, so they need their owner even if the marker fails.
	markErr := markSingleMember(cfg.DataDir)

	return errors.Join(markErr, chownToDirOwner(cfg.DataDir))
}

// markSingleMember writes singleMemberFile. It also deletes any record that this server was removed from the cluster,
// whose only member it now is.
func markSingleMember(dir string) error {
	if err := atomicfile.Remove(filepath.Join(dir, removedFile)); err != nil {
		return err
	}

	return atomicfile.Write(filepath.Join(dir, singleMemberFile), nil)
}
