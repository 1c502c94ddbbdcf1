package apiserver

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"reflect"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/keyring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/spool"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/strictjson"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Files in the tar archive of a snapshot. A snapshot with a passphrase contains the keys that are
// needed to restore the cluster. Without a passphrase, the restore also needs the keys.json of a
// server.
const (
	snapshotHeader = "snapshot.json"
	snapshotStore  = "store.db"
)

// Size limits in bytes.
const (
	maxSnapshotRequest = 4 << 10
	maxSnapshotHeader  = 1 << 20
)

// Snapshot describes a snapshot. It is the first file of the archive.
type Snapshot struct {
	Server    string    `json:"server"` // server that created the snapshot
	CreatedAt time.Time `json:"created_at"`
	Revision  int64     `json:"revision"`
	Keys      int       `json:"keys"` // number of keys in the store
	Size      int64     `json:"size"` // size of the store in bytes
	SHA256    string    `json:"sha256"`
	// Version is the version of Server. Version and Level are missing in the snapshots of earlier versions.
	Version string `json:"version,omitempty"`
	// Level is the level of the cluster, see api.Level. During an upgrade it is lower than that of Version.
	Level int `json:"level,omitempty"`
	// Sealed are the shared keys of the servers, encrypted with the root key.
	Sealed []byte `json:"sealed"`
	// Root is the root key, encrypted with the passphrase. It is missing without a passphrase.
	Root *keys.Wrapped `json:"root,omitempty"`
}

func (s *Server) snapshotRoutes() []httpapi.Route {
	return []httpapi.Route{{
		Pattern:    "POST /v1/snapshot",
		Permission: api.VerbSnapshot,
		Serve:      s.serveSnapshot,
		Summary:    "Download a snapshot of the cluster",
		In:         reflect.TypeFor[api.SnapshotRequest](),
		Media:      "application/x-tar",
	}}
}

// serveSnapshot serves POST /v1/snapshot.
func (s *Server) serveSnapshot(w http.ResponseWriter, r *request) error {
	if err := auth.Authorize(r.By, auth.Action{Verb: api.VerbSnapshot, Kind: state.Servers}); err != nil {
		return err
	}

	req, err := httpapi.DecodeBody[api.SnapshotRequest](w, r, maxSnapshotRequest, strictjson.Check)
	if err != nil {
		return err
	}

	// Such a file would pass for a backup until the servers are lost, and their keys with them. With an external etcd,
	// Snapshot has the better advice.
	if req.Passphrase == "" && s.cfg.External == nil {
		return api.Errorf(api.Invalid, "passphrase is required, because a snapshot without keys cannot be restored: "+
			"add --passphrase-file to clusterd snapshot save")
	}

	r.ReleaseSlots() // the download may take long

	begun := false
	err = s.Snapshot(r.Context(), req.Passphrase, func() io.Writer {
		begun = true
		s.auditStream(r)
		w.Header().Set("Content-Type", "application/x-tar")
		w.Header().Set("Cache-Control", "no-store")

		return w
	})
	if begun && err != nil {
		s.log.Warn("snapshot failed", "error", err)
		panic(http.ErrAbortHandler) // the client must not mistake a part for a complete snapshot
	}

	return err
}

// Snapshot writes a snapshot of the cluster. It calls begin for the writer once the snapshot of the
// store is complete, so that earlier errors can still be returned to the client.
func (s *Server) Snapshot(ctx context.Context, passphrase string, begin func() io.Writer) error {
	if at := s.cfg.External; at != nil {
		return api.Errorf(api.Conflict,
			"the state of this cluster is in an external etcd, below the prefix %s: "+
				"save it with etcdctl snapshot save, and keep the keys.json of a server with it",
			at.Prefix)
	}

	etcd, ok := s.store.(store.Snapshotter)
	if !ok {
		return api.Errorf(api.Conflict, "this server keeps its state in memory, so it cannot create a snapshot")
	}

	// Scheduled snapshots that no restore accepts would push out the good ones.
	if unreadable := s.Unreadable(); unreadable != "" {
		return api.Errorf(api.Conflict, "a snapshot could not be restored, because this server cannot read %s: "+
			"clusterd status has the way out", unreadable)
	}

	db, err := spool.Dir(s.cfg.SpoolDir).Create()
	if err != nil {
		return err
	}
	defer os.Remove(db.Name())
	defer db.Close()

	head, err := s.saveStore(ctx, etcd, db)
	if err != nil {
		return err
	}

	// Keys and level are read after the store, so that they cover a rotation or an upgrade in the meantime.
	if err := s.addKeysAndLevel(ctx, &head, passphrase); err != nil {
		return err
	}

	return writeArchive(begin(), head, io.NewSectionReader(db, 0, head.Size))
}

// saveStore writes a snapshot of the store to db, and returns its description without the keys.
func (s *Server) saveStore(ctx context.Context, etcd store.Snapshotter, db *os.File) (head Snapshot, err error) {
	sum := sha256.New()
	if err := etcd.Snapshot(ctx, io.MultiWriter(db, sum)); err != nil {
		return head, err
	}

	head = Snapshot{
		Server:    s.cfg.Name,
		Version:   s.cfg.Version,
		CreatedAt: api.Now(),
		SHA256:    hex.EncodeToString(sum.Sum(nil)),
	}

	head.Revision, head.Keys, err = etcd.InspectSnapshot(db.Name())
	if err != nil {
		return head, err
	}

	head.Size, err = db.Seek(0, io.SeekEnd)

	return head, err
}

// addKeysAndLevel adds the shared keys and the cluster's level to the description of a snapshot. With a passphrase it
// also adds the root key.
func (s *Server) addKeysAndLevel(ctx context.Context, head *Snapshot, passphrase string) error {
	snap, err := s.cache.Latest(ctx)
	if err != nil {
		return err
	}

	set, err := s.keyring.Open(snap.Get(keyring.Key))
	if err != nil {
		return err
	}

	cluster, err := snap.ClusterLevel()
	if err != nil {
		return err
	}

	head.Level = cluster.Level
	head.Sealed = set.Seal()

	if passphrase != "" {
		head.Root = new(keys.Wrap(passphrase, set.Root))
	}

	return nil
}

// writeArchive writes the tar archive of a snapshot.
func writeArchive(w io.Writer, head Snapshot, db io.Reader) error {
	description, err := json.MarshalIndent(head, "", "  ")
	if err != nil {
		return fmt.Errorf("encode %s: %w", snapshotHeader, err)
	}

	archive := tar.NewWriter(w)
	addFile := func(name string, size int64, content io.Reader) error {
		err := archive.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: size, ModTime: head.CreatedAt})
		if err != nil {
			return err
		}

		_, err = io.Copy(archive, content)

		return err
	}

	if err := addFile(snapshotHeader, int64(len(description)), bytes.NewReader(description)); err != nil {
		return fmt.Errorf("write %s: %w", snapshotHeader, err)
	}

	if err := addFile(snapshotStore, head.Size, db); err != nil {
		return fmt.Errorf("write %s: %w", snapshotStore, err)
	}

	return archive.Close()
}

// OpenSnapshot reads the snapshot at path and checks its hash. It writes the store to a new file db,
// unless db is empty.
func OpenSnapshot(path, db string) (head Snapshot, err error) {
	f, err := os.Open(path)
	if err != nil {
		return head, err
	}
	defer f.Close()

	in := tar.NewReader(f)
	next := func(name string) error {
		h, err := in.Next()
		if err == nil && h.Name != name {
			err = fmt.Errorf("found %s instead", h.Name)
		}

		if err != nil {
			return fmt.Errorf("%s is not a clusterd snapshot, or is incomplete: read %s: %w", path, name, err)
		}

		return nil
	}

	if err := next(snapshotHeader); err != nil {
		return head, err
	}

	if err := json.NewDecoder(io.LimitReader(in, maxSnapshotHeader)).Decode(&head); err != nil {
		return head, fmt.Errorf("%s: decode %s: %w", path, snapshotHeader, err)
	}

	if err := next(snapshotStore); err != nil {
		return head, err
	}

	out := io.Discard
	if db != "" {
		var file *os.File

		file, err = os.OpenFile(db, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
		if err != nil {
			return head, err
		}

		defer func() { err = errors.Join(err, file.Close()) }()

		out = file
	}

	sum := sha256.New()
	n, err := io.Copy(io.MultiWriter(out, sum), in)
	if err != nil || n != head.Size || hex.EncodeToString(sum.Sum(nil)) != head.SHA256 {
		return head, fmt.Errorf("%s is damaged: read %d of %d bytes of the store, or the hash differs (%v)",
			path, n, head.Size, err)
	}

	return head, nil
}
