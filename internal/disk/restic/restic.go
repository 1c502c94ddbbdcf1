// Package restic runs the program restic, version 0.14 or later, on a repository in a directory or on S3.
//
// Invariants:
//   - restic inherits no environment. It gets secrets as variables, and only those of SecretKeys.
//   - No error contains a secret, and the output that is kept of restic is bounded.
//   - A list of snapshots is complete, or it is an error.
//   - On Linux, every command ends when it makes no progress.
//   - A lock that may be in use is never removed. Reading takes no lock, so it needs no write access, and the
//     locks of a lost machine do not delay a restore.
package restic

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// PasswordKey is the key of Repository.Secret that holds the password.
const PasswordKey = "RESTIC_PASSWORD"

const regionKey = "AWS_DEFAULT_REGION"

// SecretKeys are the keys of Repository.Secret that restic gets. Others, such as RESTIC_PASSWORD_COMMAND, would
// run programs or read files of the machine.
var SecretKeys = []string{PasswordKey, "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", regionKey}

// Repository is a restic repository, and how to run restic on it. Only Location and Secret are required.
type Repository struct {
	// Location is an absolute path, or s3:https://HOST/BUCKET/PREFIX.
	Location string
	// Secret holds the password and the credentials. Keys that are not in SecretKeys are ignored.
	Secret map[string]string

	// CacheDir keeps restic from asking the store for each directory. Callers must use an empty one for each upload or
	// restore, so that it hides no file that the store has lost.
	CacheDir string

	// Env holds more variables as KEY=VALUE, such as TMPDIR, HTTPS_PROXY or SSL_CERT_FILE. They are not checked,
	// so they must come from the machine's administrator.
	Env []string
	// Start starts the process in place of cmd.Start, to confine it. It may change the command first: Path, Args,
	// Dir, Env and SysProcAttr. All paths of this package are those that the confined process sees. The process
	// gets SIGINT when it shall end, and on Linux SIGKILL when the calling thread ends.
	Start func(cmd *exec.Cmd) error
	// Dir and Dial lead this process to the files of a repository that restic is confined to: the path of a directory,
	// or connections to host:port of S3. By default it uses Location.
	Dir  string
	Dial func(ctx context.Context, address string) (net.Conn, error)

	// Patience is how long restic may retry one request before the call fails. The default is a minute.
	Patience time.Duration
	// OnRetry is called with the cause whenever restic retries a request.
	OnRetry func(cause string)

	idleTimeout time.Duration // replaces defaultIdleTimeout in tests

	keyHint string // ID of the key that restic tries first; see findStrayKeys
}

// Snapshot is one backup in a repository.
type Snapshot struct {
	ID   string    `json:"id"` // 64 hexadecimal digits
	Time time.Time `json:"time"`
	Host string    `json:"hostname"`
	Tags []string  `json:"tags"`
}

// ShortID returns the beginning of the ID, as restic prints it.
func (s Snapshot) ShortID() string { return s.ID[:min(len(s.ID), shortIDLength)] }

// Tag returns the value of the tag key=value, or "".
func (s Snapshot) Tag(key string) string {
	for _, tag := range s.Tags {
		if value, ok := strings.CutPrefix(tag, key+"="); ok {
			return value
		}
	}

	return ""
}

// Progress is how far a backup or a restore has come. TotalBytes grows while restic scans the files.
type Progress struct {
	DoneBytes  int64
	TotalBytes int64
}

// BackupOptions describes a backup.
type BackupOptions struct {
	// Dir is the directory whose content is saved. Unchanged files are skipped if Dir and Host are those of the
	// previous backup.
	Dir string
	// Host names the series to which the backup belongs. Forget works on one series.
	Host string
	// Tags are stored with the snapshot, usually as key=value. They cannot contain commas.
	Tags []string
	// Time is when the data was current, in whole seconds. The default is now.
	Time time.Time
	// ReadsAll makes restic read all files, in case the previous backup has wrong content for unchanged ones.
	ReadsAll bool
	// OnProgress, if set, is called about once a second.
	OnProgress func(Progress)
}

// Summary is the result of a backup.
type Summary struct {
	ID         string // the first eight digits of the snapshot's ID
	AddedBytes int64  // what was new to the repository, before compression
	AddedBlobs int    // the pieces of files among that
}

const (
	hexDigits     = "0123456789abcdef"
	shortIDLength = 8
	// maxListBytes limits a list of snapshots. It is enough for 30,000.
	maxListBytes = 32 << 20
	// shortTimeout limits the commands that move little data.
	shortTimeout = 2 * time.Minute
	// askTimeout limits a request with which this process asks S3, before restic goes on.
	askTimeout = 20 * time.Second
	// unlockTimeout limits UnlockAfter, for which a shutdown or the next task may wait.
	unlockTimeout = 15 * time.Second
	// backupTimeout is how long a backup may make no progress. Commands without a timeout, such as a prune or a
	// restore, run for as long as they move data.
	backupTimeout = 30 * time.Minute
)

// CheckLocation returns an error unless location is an absolute path or on S3. Other kinds of repositories make
// restic run programs.
func CheckLocation(location string) error {
	isS3 := strings.HasPrefix(location, "s3:")

	switch {
	case isS3 && strings.Contains(location, "@"):
		return errors.New("the address of a repository cannot contain credentials: " +
			"set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
	case isS3 || filepath.IsAbs(location):
		return nil
	default:
		return errors.New("a repository must be an absolute path, or s3:https://HOST/BUCKET/PREFIX")
	}
}

// unlockCommand removes stale locks: those older than 30 minutes, and those of ended processes with this host name.
var unlockCommand = command{args: []string{"unlock"}, timeout: shortTimeout}

// UnlockAfter removes stale locks after calls that write have ended with failure, which may be nil. It also runs when
// ctx has ended.
//
// restic leaves its lock when it is killed, and even when it is interrupted while it takes the lock. Only this host can
// tell that the lock is stale. Another one that takes over, such as after the move of a volume, would wait 30 minutes.
func (r *Repository) UnlockAfter(ctx context.Context, failure error) error {
	if failure == nil || errors.Is(failure, ErrUnreachable) {
		return nil
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), unlockTimeout)
	defer cancel()

	return r.run(ctx, unlockCommand)
}

// backUp saves a directory. If a file cannot be read, it removes the snapshot again and returns ErrIncomplete.
func (r *Repository) backUp(ctx context.Context, opts BackupOptions) (Summary, error) {
	args := []string{"backup", "--json", "--host=" + opts.Host}

	for _, tag := range opts.Tags {
		if strings.Contains(tag, ",") {
			return Summary{}, fmt.Errorf("a tag cannot contain a comma, got %q", tag)
		}

		args = append(args, "--tag="+tag)
	}

	if opts.ReadsAll {
		args = append(args, "--force")
	}

	if !opts.Time.IsZero() {
		args = append(args, "--time="+opts.Time.UTC().Format(time.DateTime))
	}

	report := &report{onProgress: opts.OnProgress}
	err := r.run(ctx, command{
		args:    append(args, "."),
		dir:     opts.Dir,
		report:  report,
		timeout: backupTimeout,
	})
	id := report.summary.ID

	if errors.Is(err, ErrIncomplete) && isID(id) {
		if forgetErr := r.remove(ctx, id); forgetErr != nil {
			return Summary{}, fmt.Errorf("%w; remove the incomplete snapshot with `restic forget %s`", err, id)
		}
	}

	if err != nil {
		return Summary{}, err
	}

	if !isID(id) {
		return Summary{}, errors.New("restic backup reported no snapshot")
	}

	return report.summary, nil
}

// CountChangedBlobs returns the AddedBlobs of a backup without ReadsAll, and writes nothing. If a backup with ReadsAll
// then adds more, a file has other content than in the previous backup, but the same size, inode and times.
func (r *Repository) CountChangedBlobs(ctx context.Context, opts BackupOptions) (int, error) {
	report := &report{onProgress: opts.OnProgress}
	err := r.run(ctx, command{
		args:    []string{"backup", "--json", "--dry-run", "--no-lock", "--host=" + opts.Host, "."},
		dir:     opts.Dir,
		report:  report,
		timeout: backupTimeout,
	})

	return report.summary.AddedBlobs, err
}

// AddTag adds a tag to snapshots, which gives them new IDs.
func (r *Repository) AddTag(ctx context.Context, tag string, ids []string) error {
	if len(ids) == 0 {
		return nil // restic would tag all
	}

	return r.run(ctx, command{args: append([]string{"tag", "--add=" + tag, "--"}, ids...), timeout: shortTimeout})
}

// Restore writes the files of a snapshot into dir. After an error, dir holds a part of them. The owner and mode of
// dir itself are not restored. Holes stay holes since restic 0.15, and onProgress, which may be nil, is called
// since 0.16.
func (r *Repository) Restore(ctx context.Context, id, dir string, onProgress func(Progress)) error {
	if !isID(id) {
		return newIDError(id)
	}

	// restic 0.14 would fail on the unknown flag --sparse.
	help, err := r.read(ctx, "restore", "--help")
	if err != nil {
		return err
	}

	args := []string{"restore", "--json", "--no-lock", "--target=" + dir}
	if bytes.Contains(help, []byte("--sparse")) {
		args = append(args, "--sparse")
	}

	return r.run(ctx, command{args: append(args, id), report: &report{onProgress: onProgress}})
}

// MeasureFiles returns the sum of the lengths of a snapshot's files, including their holes.
func (r *Repository) MeasureFiles(ctx context.Context, id string) (int64, error) {
	if !isID(id) {
		return 0, newIDError(id)
	}

	out, err := r.read(ctx, "stats", "--json", "--no-lock", "--mode=restore-size", id)
	if err != nil {
		return 0, err
	}

	var stats struct {
		TotalSize int64 `json:"total_size"`
	}

	if err := json.Unmarshal(out, &stats); err != nil {
		return 0, fmt.Errorf("read the output of restic stats: %w", err)
	}

	return stats.TotalSize, nil
}

// read runs a short command, and returns its output.
func (r *Repository) read(ctx context.Context, args ...string) ([]byte, error) {
	return r.readWithMessages(ctx, nil, args...)
}

// readWithMessages is read, and passes each line of the standard error to onMessage, which may be nil.
func (r *Repository) readWithMessages(ctx context.Context, onMessage func([]byte), args ...string) ([]byte, error) {
	out := &limitedBuffer{limit: maxListBytes}
	if err := r.run(ctx, command{args: args, stdout: out, onMessage: onMessage, timeout: shortTimeout}); err != nil {
		return nil, err
	}

	if out.isCut {
		return nil, fmt.Errorf("the output of restic %s is longer than %d bytes", args[0], maxListBytes)
	}

	return out.data, nil
}

// isID reports whether id is the ID of a snapshot. restic could take other text for a flag, or for "latest".
func isID(id string) bool {
	return len(id) >= shortIDLength && strings.Trim(id, hexDigits) == ""
}

func newIDError(id string) error {
	return fmt.Errorf("the ID of a snapshot has at least %d hexadecimal digits, got %q", shortIDLength, id)
}
