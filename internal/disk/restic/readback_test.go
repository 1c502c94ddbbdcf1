package restic

import (
	"bytes"
	"crypto/rand"
	"errors"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/s3test"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// writeRandom writes a file that makes its pack the largest one.
func writeRandom(t *testing.T, dir string) []byte {
	content := make([]byte, 100_000)
	rand.Read(content)
	mustSucceed(t, os.WriteFile(filepath.Join(dir, "file"), content, 0o600))

	return content
}

// listBySize returns the paths that match a pattern, the smallest file first.
func listBySize(t *testing.T, pattern string) []string {
	paths, err := filepath.Glob(pattern)
	mustSucceed(t, err)

	size := func(path string) int {
		info, err := os.Stat(path)
		mustSucceed(t, err)

		return int(info.Size())
	}
	slices.SortFunc(paths, func(a, b string) int { return size(a) - size(b) })

	return paths
}

// flipByte changes one byte of a file in place. A negative offset counts from the end.
func flipByte(t *testing.T, path string, offset int) {
	content, err := os.ReadFile(path)
	mustSucceed(t, err)

	content[(offset+len(content))%len(content)] ^= 0xff

	mustSucceed(t, os.Chmod(path, 0o600))
	mustSucceed(t, os.WriteFile(path, content, 0o600))
}

// uploadAfterReadBack is upload with a read-back of one part, unless parts is 0.
func uploadAfterReadBack(t *testing.T, r *Repository, opts BackupOptions, part, parts int) (Summary, int, error) {
	lost := 0
	onLoss := func(packs int) { lost += packs }

	r.CacheDir = t.TempDir()
	summary, err := r.Upload(t.Context(), Source{
		OnLoss: onLoss,
		Stage: func([]Snapshot) (_ BackupOptions, err error) {
			if parts > 0 {
				err = r.ReadBack(t.Context(), part, parts, onLoss)
			}

			opts.ReadsAll = lost > 0

			return opts, err
		},
	})

	return summary, lost, err
}

func wantRestored(t *testing.T, r *Repository, id string, want []byte) {
	t.Helper()

	target := t.TempDir()
	r.CacheDir = t.TempDir()
	mustSucceed(t, r.Restore(t.Context(), id, target, nil))

	if got, err := os.ReadFile(filepath.Join(target, "file")); !bytes.Equal(got, want) {
		t.Errorf("restored %d bytes and %v, want the %d of the file", len(got), err, len(want))
	}
}

func TestUploadRepairsDamage(t *testing.T) {
	testkit.Require(t, testkit.Program("restic"))
	testkit.SkipIfRacing(t, "restic does the work")

	intact := Repository{Location: t.TempDir(), Secret: map[string]string{PasswordKey: password}}
	opts := BackupOptions{Dir: t.TempDir(), Host: "own"}
	content := writeRandom(t, opts.Dir)

	_, _, err := upload(t, &intact, opts)
	mustSucceed(t, err)

	const directories, files = 0, 1 // the packs, by size

	for name, tc := range map[string]struct {
		pattern       string
		index, offset int
		parts         int // of the read-back
		wantLost      int
	}{
		"data":                          {"data/*/*", files, 5000, 1, 1},
		"data in its part":              {"data/*/*", files, 5000, MaxParts, 1},
		"header of a pack":              {"data/*/*", files, -10, 1, 1},
		"directory":                     {"data/*/*", directories, 30, 1, 1},
		"directory in another part":     {"data/*/*", directories, 30, MaxParts, 1},
		"directory without a read-back": {"data/*/*", directories, 30, 0, 1},
		"index":                         {"index/*", 0, 30, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			r := intact
			r.Location = t.TempDir()
			mustSucceed(t, os.CopyFS(r.Location, os.DirFS(intact.Location)))

			flipByte(t, listBySize(t, filepath.Join(r.Location, tc.pattern))[tc.index], tc.offset)

			// restic chooses the part by the first byte of a pack's ID.
			first, err := strconv.ParseUint(filepath.Base(listBySize(t, r.Location+"/data/*/*")[files])[:2], 16, 8)
			mustSucceed(t, err)

			summary, lost, err := uploadAfterReadBack(t, &r, opts, int(first)%max(tc.parts, 1)+1, tc.parts)
			if err != nil || lost != tc.wantLost {
				t.Fatalf("got %d damaged packs and %v, want %d", lost, err, tc.wantLost)
			}

			wantRestored(t, &r, summary.ID, content)
		})
	}
}

// TestRepairOnS3 damages the data that only an earlier snapshot has, so that the repair cannot bring it back.
func TestRepairOnS3(t *testing.T) {
	testkit.Require(t, testkit.Program("restic"))
	testkit.SkipIfRacing(t, "restic does the work")

	s3 := s3test.Start(t)
	r := &Repository{Location: s3.Location("db"), Secret: s3test.Secret(password), Patience: time.Nanosecond}
	opts := BackupOptions{Dir: t.TempDir(), Host: "own"}
	writeRandom(t, opts.Dir)

	_, _, err := upload(t, r, opts)
	mustSucceed(t, err)

	packs := s3.Keys(t, "db/data/")
	for _, key := range packs {
		s3.Damage(t, key)
	}

	content := writeRandom(t, opts.Dir)

	s3.SetFault(func(w http.ResponseWriter, req *http.Request) bool {
		isPack := strings.HasSuffix(req.URL.Path, packs[0])
		if isPack {
			w.WriteHeader(http.StatusForbidden)
		}

		return isPack
	})

	if _, lost, err := uploadAfterReadBack(t, r, opts, 1, 1); err == nil || lost > 0 {
		t.Errorf("with a pack that cannot be read: got %d damaged packs and %v, want only an error", lost, err)
	}

	s3.SetFault(s3test.AppendOnly)

	if _, _, err := uploadAfterReadBack(t, r, opts, 1, 1); !errors.Is(err, ErrDamaged) {
		t.Errorf("in an append-only store: got %v, want %v", err, ErrDamaged)
	}

	s3.SetFault(nil)

	for _, want := range []int{len(packs), 0} {
		summary, lost, err := uploadAfterReadBack(t, r, opts, 1, 1)
		if err != nil || lost != want {
			t.Fatalf("got %d damaged packs and %v, want %d", lost, err, want)
		}

		wantRestored(t, r, summary.ID, content)
	}
}

func TestBucketMovesAFile(t *testing.T) {
	testkit.Require(t, testkit.Program("restic"))

	s3 := s3test.Start(t)
	r := &Repository{Location: s3.Location("a=b+c"), Secret: s3test.Secret(password)}
	mustSucceed(t, r.create(t.Context()))
	mustSucceed(t, r.openFiles().move(t.Context(), "config", "damaged/config"))

	if got := s3.Keys(t, "a=b+c/"); len(got) != 2 || got[0] != "a=b+c/damaged/config" {
		t.Errorf("got the files %q, want the moved config and a key", got)
	}
}

func TestCountShowsAChangeWithoutAWrite(t *testing.T) {
	r, opts := newUploaded(t)

	// Unlike a test, a disk changes a file without changing its ctime. So restic must overlook that here.
	r.Start = func(cmd *exec.Cmd) error {
		if slices.Contains(cmd.Args, "backup") {
			cmd.Args = append(cmd.Args, "--ignore-ctime")
		}

		return cmd.Start()
	}

	file := filepath.Join(opts.Dir, "file")
	opts.ReadsAll = true

	for _, isWrite := range []bool{true, false} {
		before, err := os.Stat(file)
		mustSucceed(t, err)
		writeRandom(t, opts.Dir)

		if !isWrite {
			mustSucceed(t, os.Chtimes(file, time.Time{}, before.ModTime()))
		}

		changed, err := r.CountChangedBlobs(t.Context(), opts)
		mustSucceed(t, err)

		summary, err := r.backUp(t.Context(), opts)
		mustSucceed(t, err)

		if summary.AddedBlobs != 1 || (changed == 1) != isWrite {
			t.Errorf("with a write: %t: counted %d, and the backup added %d", isWrite, changed, summary.AddedBlobs)
		}
	}
}
