// Package snapshots saves snapshots of the cluster on a schedule: each server to its own disk, and the leader also
// to a restic repository.
//
// The settings are not stored in the cluster, because disaster recovery needs them before a cluster exists.
//
// The snapshots of one server's store form a series with a random name. A reinstalled server starts a new series, so
// snapshots of its empty cluster cannot push out those of the lost cluster.
//
// Invariants:
//   - A snapshot gets its name, and is uploaded, only after it was read back and opened with the server's keys.json.
//   - Older snapshots are removed only after a newer one is complete, and only those of the same series.
//   - A snapshot is skipped if the store might need its space.
package snapshots

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/cron"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// Source is the server whose snapshots are saved.
type Source interface {
	// WriteSnapshot writes a snapshot without a passphrase.
	WriteSnapshot(ctx context.Context, w io.Writer) error
	// VerifySnapshot returns an error unless the file is a complete snapshot that keysFile opens.
	VerifySnapshot(path, keysFile string) error
	// StoreSize returns the size of the store in bytes.
	StoreSize() (int64, error)
	// ClusterID returns an ID that a restore keeps, and that a new cluster does not have.
	ClusterID(ctx context.Context) (string, error)
	Role() api.ServerRole
}

// Config configures a Saver.
type Config struct {
	Source   Source
	Server   string // name of the server
	Schedule cron.Schedule
	Keep     Retention

	Dir        string // of the snapshots
	StagingDir string // for the files of an upload, on the file system of Dir
	KeysFile   string // keys.json of the server
	// SeriesFile names the series of this server's snapshots. It must disappear with the store, so that a new or
	// restored cluster starts a new series.
	SeriesFile string

	To         string // location of the repository; empty if there is none
	SecretFile string // with its password and credentials
	// UploadedFile has the location to which this server has last uploaded. It must disappear with the store, too.
	UploadedFile string

	Log hclog.Logger
}

// Saver saves and uploads the snapshots of one server.
type Saver struct {
	cfg       Config
	startedAt time.Time
	hasSaved  wait.Signal
	readDisk  func(dir string) (diskspace.Usage, error)

	// Only uploads use these. A restart makes the next one read the repository back.
	readBackDue time.Time
	readBackErr error // of the last read-back
	hasLoss     bool  // the repository has lost data, and has had no upload since

	mu         sync.Mutex
	saved      file // the newest
	uploadedAt time.Time
	saveErr    error
	uploadErr  error
}

const (
	// checkInterval is how soon a due snapshot, or a new leader's upload, starts.
	checkInterval = 5 * time.Second
	// stepTimeout ends a save or an upload that hangs.
	stepTimeout = time.Hour
	// walBytes is room for the next segments of etcd's log.
	walBytes = 128 << 20
)

// NewSaver returns a Saver that does nothing until Run.
func NewSaver(cfg Config) *Saver {
	return &Saver{cfg: cfg, startedAt: time.Now(), hasSaved: wait.NewSignal(), readDisk: diskspace.Read}
}

// Run saves snapshots until ctx ends. Failures are in Status, and never end it.
func (s *Saver) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()

	// An upload stages hard links. Those that a killed server has left would keep the space of a removed snapshot.
	if err := os.RemoveAll(s.cfg.StagingDir); err != nil {
		s.cfg.Log.Warn("files of an interrupted upload not removed", "error", err)
	}

	// A slow repository must not delay the snapshots on the disk.
	if s.cfg.To != "" {
		wg.Go(func() { s.repeat(ctx, s.uploadIfDue, s.hasSaved, &s.uploadErr) })
	}

	s.repeat(ctx, s.saveIfDue, nil, &s.saveErr)
}

// recordLoss makes the next upload store the newest snapshot again, because the repository's copy may lack data.
func (s *Saver) recordLoss(packs int) {
	s.hasLoss = true
	s.cfg.Log.Error("repository has lost files of earlier snapshots", "repository", s.cfg.To, "files", packs)
}

// repeat calls step until ctx ends, and keeps its last result in lastErr.
func (s *Saver) repeat(ctx context.Context, step func(context.Context) error, wake wait.Signal, lastErr *error) {
	retry := wait.Backoff{Min: checkInterval, Max: 10 * time.Minute}

	for {
		stepCtx, cancel := context.WithTimeout(ctx, stepTimeout)
		err := step(stepCtx)

		cancel()

		if ctx.Err() != nil {
			return
		}

		s.update(func() { *lastErr = err })

		if err == nil {
			retry.Reset()
		} else {
			s.cfg.Log.Warn("scheduled snapshot failed", "error", err)
		}

		select {
		case <-ctx.Done():
			return
		case <-wake:
		case <-wait.NextTick(retry.Next()):
		}
	}
}

func (s *Saver) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()

	change()
}

// Status returns the times of the newest snapshots, and what has failed since.
func (s *Saver) Status() api.SnapshotStatus {
	s.mu.Lock()
	defer s.mu.Unlock()

	status := api.SnapshotStatus{SavedAt: s.saved.time, UploadedAt: s.uploadedAt}
	if err := errors.Join(s.saveErr, s.uploadErr); err != nil {
		status.Error = strings.ReplaceAll(err.Error(), "\n", "; ")
	}

	return status
}

// isDue reports whether a scheduled time has passed since the snapshot at last. One from the future does not count:
// the clock was wrong.
func (s *Saver) isDue(last, now time.Time) bool {
	return clock.Believe(last, now).IsZero() || !s.cfg.Schedule.Next(last).After(now)
}

// saveIfDue saves a snapshot if the schedule says so, or the server has missed one.
func (s *Saver) saveIfDue(ctx context.Context) error {
	now := time.Now().UTC().Truncate(time.Second)

	role := s.cfg.Source.Role()
	// A learner is still copying the store.
	if !s.isDue(s.Status().SavedAt, now) || role == api.ServerLearner {
		return nil
	}

	series, err := s.loadSeries()
	if err != nil {
		return err
	}

	files, err := listSeries(s.cfg.Dir, series, now)
	if err != nil {
		return err
	}

	// After a restart, only the disk knows the last snapshot. A crash loop must not push out the older ones.
	if len(files) > 0 {
		s.setSaved(files[0])

		if !s.isDue(files[0].time, now) {
			return nil
		}
	}

	next := newFile(s.cfg.Dir, series, now)
	if err := s.save(ctx, next.path); err != nil {
		return fmt.Errorf("save a snapshot in %s: %w", s.cfg.Dir, err)
	}

	s.cfg.Log.Info("snapshot saved", "path", next.path)
	s.setSaved(next)

	for _, old := range s.cfg.Keep.findExpired(append([]file{next}, files...)) {
		if err := os.Remove(old.path); err != nil {
			s.cfg.Log.Warn("old snapshot not removed", "error", err)
		}
	}

	return nil
}

func (s *Saver) setSaved(f file) {
	s.update(func() {
		if f != s.saved {
			s.saved = f
			s.hasSaved.Notify()
		}
	})
}

// save writes a snapshot to path.
func (s *Saver) save(ctx context.Context, path string) error {
	if err := prepareDir(s.cfg.Dir); err != nil {
		return err
	}

	// The server copies the store before it writes the archive.
	if err := s.checkSpace(s.cfg.Dir, 2); err != nil {
		return err
	}

	out, err := atomicfile.Create(path)
	if err != nil {
		return err
	}
	defer out.Discard()

	if err := s.cfg.Source.WriteSnapshot(ctx, out); err != nil {
		return err
	}

	if err := s.cfg.Source.VerifySnapshot(out.Name(), s.cfg.KeysFile); err != nil {
		return err
	}

	return out.Commit()
}

// checkSpace returns an error unless the disk of dir has room for so many copies of the store. It leaves the
// reserve of the daemons, and what etcd needs for its log and for one more copy when it defragments.
func (s *Saver) checkSpace(dir string, copies int64) error {
	// A platform that cannot report free space saves snapshots without this check.
	usage, err := s.readDisk(dir)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}

	if err != nil {
		return err
	}

	size, err := s.cfg.Source.StoreSize()
	if err != nil {
		return err
	}

	needed := (copies+1)*size + walBytes

	usage.Free -= needed
	if usage.IsLow() {
		return fmt.Errorf("the disk needs %s of free space beside its reserve: free some", human.SizeUp(needed))
	}

	return nil
}

// loadSeries returns the name of the current series, which it starts if there is none.
func (s *Saver) loadSeries() (string, error) {
	content, err := os.ReadFile(s.cfg.SeriesFile)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", err
	}

	if seriesPattern.Match(content) {
		return string(content), nil
	}

	series := api.NewUID()[:seriesLength]

	return series, atomicfile.Write(s.cfg.SeriesFile, []byte(series))
}

// prepareDir creates the directory of the snapshots, and removes what a killed server has left of one.
func prepareDir(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}

	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}

	// The temporary files of atomicfile are named .<name>-<suffix>.
	for _, entry := range entries {
		if name, _, ok := strings.Cut(entry.Name(), extension+"-"); ok && strings.HasPrefix(name, ".") {
			err = errors.Join(err, atomicfile.RemoveLeftovers(filepath.Join(dir, name[1:]+extension)))
		}
	}

	return err
}
