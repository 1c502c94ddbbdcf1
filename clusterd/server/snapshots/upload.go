package snapshots

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
)

// errUploaded ends an upload early because there is nothing to do. It is no failure.
var errUploaded = errors.New("the repository has the snapshot")

// uploadIfDue makes the leader copy its newest snapshot to the repository. If all servers did, they would wait for
// each other's locks.
func (s *Saver) uploadIfDue(ctx context.Context) (err error) {
	s.mu.Lock()
	newest := s.saved
	isComplete := s.uploadedAt.Equal(newest.time) && s.uploadErr == nil // the removal of old ones may have failed
	s.mu.Unlock()

	isReadBackDue := !time.Now().Before(s.readBackDue) && !newest.time.IsZero()
	isIdle := isComplete && !isReadBackDue

	if isIdle || s.cfg.Source.Role() != api.ServerLeader {
		return nil
	}

	repository, err := OpenRepository(s.cfg.To, s.cfg.SecretFile)
	if err != nil {
		return err
	}

	// The store needs the processors more.
	repository.Env = append(repository.Env, "GOMAXPROCS=1")
	repository.OnRetry = func(cause string) { s.cfg.Log.Warn("snapshot upload retries", "error", cause) }

	if err := os.RemoveAll(s.cfg.StagingDir); err != nil {
		return err
	}

	defer os.RemoveAll(s.cfg.StagingDir)

	repository.CacheDir, err = filepath.Abs(filepath.Join(s.cfg.StagingDir, "cache"))
	if err != nil {
		return err
	}

	// The next leader could not remove the lock of an interrupted upload.
	defer func() {
		if unlockErr := repository.UnlockAfter(ctx, err); unlockErr != nil {
			s.cfg.Log.Debug("stale locks not removed", "repository", s.cfg.To, "error", unlockErr)
		}
	}()

	// restic applies retention to each host name separately. A new or restored cluster has another series ID in this
	// name, so it removes no snapshot of an earlier cluster.
	host := s.cfg.Server + "-" + newest.series
	if err := s.upload(ctx, repository, host, newest); err != nil {
		return fmt.Errorf("upload a snapshot to %s: %w", s.cfg.To, err)
	}

	if err := atomicfile.Write(s.cfg.UploadedFile, []byte(s.cfg.To)); err != nil {
		return err
	}

	s.update(func() { s.uploadedAt = newest.time })

	// This follows the upload, so that a repository which takes too long to read still gets each snapshot.
	if isReadBackDue {
		s.readBackErr = repository.ReadBack(ctx, 1, 1, s.recordLoss)
		s.readBackDue = time.Now().Add(restic.ReadBackInterval)

		if s.readBackErr != nil {
			s.readBackDue = time.Now().Add(restic.ReadBackRetryDelay)
		}
	}

	// An old snapshot may be the only one that restores, so none is removed.
	if s.readBackErr != nil {
		return fmt.Errorf("verify the snapshots in %s: %w; the server tries again at %s, or when it restarts",
			s.cfg.To, s.readBackErr, s.readBackDue.UTC().Format(time.RFC3339))
	}

	if s.hasLoss {
		if err := s.upload(ctx, repository, host, newest); err != nil {
			return fmt.Errorf("upload a snapshot to %s again: %w", s.cfg.To, err)
		}
	}

	// Forget refuses a retention of only zeros.
	keep := restic.Retention{Last: max(s.cfg.Keep.Last, 1), Daily: s.cfg.Keep.Daily}

	hasRemoved, err := repository.Forget(ctx, host, keep)
	if hasRemoved {
		err = repository.Prune(ctx)
	}

	if errors.Is(err, restic.ErrAppendOnly) {
		s.cfg.Log.Info("old snapshots stay in an append-only store", "repository", s.cfg.To)
	} else if err != nil {
		return fmt.Errorf("the snapshot is uploaded, but old ones are not removed from %s: %w", s.cfg.To, err)
	}

	return nil
}

// upload stores a snapshot with the keys that open it, unless the repository has it. restic encrypts both files. The
// keys get no encryption of their own with the repository's password, because `restic key passwd` may change that.
func (s *Saver) upload(ctx context.Context, repository *Repository, host string, snapshot file) error {
	// For a local repository, the check of the space also fails if the parent directory is missing. That may be a disk
	// that is not mounted, and restic would create the directory.
	if filepath.IsAbs(s.cfg.To) {
		if err := s.checkSpace(findExisting(s.cfg.To), 1); err != nil { // room for one copy of the store
			return err
		}
	}

	lacksKey, err := repository.findPassword(ctx)
	if err != nil {
		return err
	}

	// Otherwise the password in the user's safe would not restore, nor would the file once its comment is edited. The
	// literal key stays for the servers that are not upgraded yet.
	if lacksKey {
		if err := repository.AddPassword(ctx, repository.file.values[restic.PasswordKey]); err != nil {
			s.cfg.Log.Warn("password not added to the repository", "repository", s.cfg.To, "error", err)
		}
	}

	cluster, err := s.cfg.Source.ClusterID(ctx)
	if err != nil {
		return err
	}

	opts := restic.BackupOptions{
		Dir:  filepath.Join(s.cfg.StagingDir, "files"),
		Host: host,
		Tags: []string{clusterTag + "=" + cluster, serverTag + "=" + s.cfg.Server},
		Time: snapshot.time,
		// restic must not skip unchanged files: the repository may have lost their data, and the attempt that noticed
		// it may have been interrupted.
		ReadsAll: true,
	}
	isSame := func(other restic.Snapshot) bool { return other.Host == host && other.Time.Equal(snapshot.time) }

	uploadedTo, err := os.ReadFile(s.cfg.UploadedFile)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}

	summary, err := repository.Upload(ctx, restic.Source{
		HasUploaded: string(uploadedTo) == s.cfg.To,
		OnLoss:      s.recordLoss,
		Stage: func(earlier []restic.Snapshot) (restic.BackupOptions, error) {
			// If the repository has lost files, its copy of this snapshot may be damaged, so it is uploaded again.
			if !s.hasLoss && slices.ContainsFunc(earlier, isSame) {
				return opts, errUploaded
			}

			// With the same time as that copy, the damaged one could count as the latest.
			for _, other := range earlier {
				if other.Host == host && other.Time.Equal(opts.Time) {
					opts.Time = opts.Time.Add(time.Second)
				}
			}

			return opts, s.stage(snapshot, opts.Dir)
		},
	})
	if errors.Is(err, errUploaded) {
		return nil
	}

	if errors.Is(err, restic.ErrEmptied) {
		return fmt.Errorf("%w: mount its share, or bring its files back; "+
			"to go on without those snapshots, set snapshot_to to another place", err)
	}

	if err != nil {
		return err
	}

	s.hasLoss = false
	s.cfg.Log.Info("snapshot uploaded", "id", summary.ID, "repository", s.cfg.To)

	return nil
}

// findExisting returns path if it exists, and otherwise its parent.
func findExisting(path string) string {
	if _, err := os.Stat(path); errors.Is(err, os.ErrNotExist) {
		return filepath.Dir(filepath.Clean(path))
	}

	return path
}

// stage fills the staging directory. Its links keep the files as they are, whatever the server does meanwhile.
func (s *Saver) stage(snapshot file, dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}

	if err := os.Link(snapshot.path, filepath.Join(dir, SnapshotName)); err != nil {
		return err
	}

	if err := os.Link(s.cfg.KeysFile, filepath.Join(dir, KeysName)); err != nil {
		return err
	}

	return s.cfg.Source.VerifySnapshot(filepath.Join(dir, SnapshotName), filepath.Join(dir, KeysName))
}
