// Package frozen has data that earlier builds have written, for tests that today's build reads it.
//
// Each archive in testdata is named after the commit whose programs wrote it, in a cluster with real containers.
// Nobody generates an archive again, because users cannot do that with their data either. If a test with one fails,
// undo the change of the format, or add a conversion to package migrate.
//
// An archive has some of these parts:
//
//	cluster.snap      a snapshot, saved with Passphrase
//	server/           the data directory of the server, stopped right after the snapshot
//	node/             the data directory of a node, without containerd, layers and the images of volumes
//	node-run/         files of its run directory
//	terraform/        a configuration and its state, whose plan is empty
//	backup/           restic repositories of volumes
//	etc/              server.hcl and nodeagent.hcl
//	restored/         what a restore leaves for the first start
//	removed-server/   what a removed server keeps
//	dev/              the plan of clusterd dev
//	credentials.json  the login of the CLI
//	join-token        a join token of nodes
//
// The archive of a baseline or a level is complete: it has all parts, sets every field of every spec, and has a canary
// that waits for promotion and a job that runs. A new baseline or level adds its own:
//  1. Start clusterd dev with the new build, and apply terraform/ of the last complete archive, with the new fields.
//  2. Change the image of the app canary, back up the volume orders, and log in with the login staff. Bring about
//     the states that no configuration has, such as a paused namespace, a refreshed copy and a claimed domain.
//  3. Save a snapshot, stop the server, and copy the parts. Cut the preallocated zeros off etcd's log and database.
//  4. Add the archive to testdata, and its SHA-256 to the list in this file.
//
// Certificates, tokens and deadlines in an archive expire. So a test that reads the clock runs in a synctest bubble,
// and begins with Archive.SleepUntilSaved.
package frozen

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/fstest"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// Passphrase is the passphrase of all snapshots.
const Passphrase = "a-long-test-passphrase"

// archives lists the files in testdata, oldest first.
var archives = []*Archive{
	{Commit: "a84f31b5", sha256: "ab9af5e0f9c8cea31187dada71dfee33c27c12b3880be3ffbbd17d59f6c7a8ad"},
	{Commit: "ad222bb4", sha256: "ab3314ef4c8a2fa9e2bcb89941a202ed4145628be4af44684d9d4d43f8358d54"},
	{Commit: "7c33ea82", sha256: "e51ea55fc8269364f83cb3321b680292798daa2e857dbd2d08c31bd07e1fcb35"},
	{Commit: "429e4242", sha256: "4a90372dc9bed4414724787e3d5cbbdd8e50c2312503d46bc1e01d851361843a"},
	{Commit: "82362865", sha256: "c96290bccedbd2894c4f6212fd3f7c70ec92aa81fb66adcb1d575bcb9b0aed43"},
	{
		Commit:     "99eab551",
		Level:      1,
		IsComplete: true,
		sha256:     "863baa1362b6a477f6b72c8a27343effc3e69b1f86f2d70ff73300162f05f231",
	},
	{
		Commit:     "7277ece2",
		Level:      1,
		IsComplete: true,
		sha256:     "7706f6a7baf5c77dc6dadd7d88716334e3d5424bc3cc22d50184675fb0434006",
	},
}

// Archive is the data of one build. Tests share it, and must not change what its methods return.
type Archive struct {
	// Commit is the abbreviated hash of the build.
	Commit string
	// Level is api.Level of the build, or 0 if it is from before 99eab551.
	Level int
	// IsComplete says that the archive has all parts, and all objects of the first complete one.
	IsComplete bool

	sha256 string

	unpackOnce sync.Once
	files      fstest.MapFS
	unpackErr  error
}

// Of returns the archive of a commit.
func Of(t testing.TB, commit string) *Archive {
	t.Helper()

	i := slices.IndexFunc(archives, func(a *Archive) bool { return a.Commit == commit })
	if i < 0 {
		t.Fatalf("there is no archive of %s", commit)
	}

	return archives[i]
}

// Each runs a subtest for each archive that has a part, such as node/pods. A complete archive must have it.
func Each(t *testing.T, part string, test func(t *testing.T, a *Archive)) {
	t.Helper()

	for _, a := range archives {
		if a.IsComplete && !a.Has(t, part) {
			t.Fatalf("the archive of %s is complete, but has no %s", a.Commit, part)
		}

		if a.Has(t, part) {
			t.Run(a.Commit, func(t *testing.T) { test(t, a) })
		}
	}
}

// EachComplete runs a subtest for each complete archive. It is for tests that know objects by their names.
func EachComplete(t *testing.T, test func(t *testing.T, a *Archive)) {
	t.Helper()

	for _, a := range archives {
		if a.IsComplete {
			t.Run(a.Commit, func(t *testing.T) { test(t, a) })
		}
	}
}

// Has reports whether the archive has a file or a directory.
func (a *Archive) Has(t testing.TB, name string) bool {
	t.Helper()

	_, err := fs.Stat(a.open(t), name)

	return err == nil
}

// Read returns the content of a file.
func (a *Archive) Read(t testing.TB, name string) []byte {
	t.Helper()

	file := a.open(t)[name]
	if file == nil {
		t.Fatalf("the archive of %s has no file %s", a.Commit, name)
	}

	return file.Data
}

// Glob returns the names that match a pattern. It fails if there are none.
func (a *Archive) Glob(t testing.TB, pattern string) []string {
	t.Helper()

	names, err := fs.Glob(a.open(t), pattern)
	if err != nil || len(names) == 0 {
		t.Fatalf("the archive of %s has no %s (error %v)", a.Commit, pattern, err)
	}

	return names
}

// Extract copies a file or a directory below a new temporary directory, and returns the path of the copy.
func (a *Archive) Extract(t testing.TB, name string) string {
	t.Helper()

	dir := t.TempDir()
	isFound := false

	for path, file := range a.open(t) {
		if path != name && !strings.HasPrefix(path, name+"/") {
			continue
		}

		isFound = true

		if err := writeFile(filepath.Join(dir, path), file); err != nil {
			t.Fatal(err)
		}
	}

	if !isFound {
		t.Fatalf("the archive of %s has no %s", a.Commit, name)
	}

	return filepath.Join(dir, name)
}

func writeFile(path string, file *fstest.MapFile) error {
	if file.Mode.IsDir() {
		return os.MkdirAll(path, 0o700)
	}

	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}

	return os.WriteFile(path, file.Data, 0o600)
}

func (a *Archive) path() string {
	return testkit.Path("internal/test/frozen/testdata/" + a.Commit + ".tar.gz")
}

// open returns the files of the archive, which the first call unpacks into memory.
func (a *Archive) open(t testing.TB) fstest.MapFS {
	t.Helper()

	a.unpackOnce.Do(func() { a.files, a.unpackErr = unpackFile(a.path()) })

	if a.unpackErr != nil {
		t.Fatalf("unpack the archive of %s: %v", a.Commit, a.unpackErr)
	}

	return a.files
}

func unpackFile(path string) (fstest.MapFS, error) {
	compressed, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	plain, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		return nil, err
	}

	return unpackTar(plain)
}

// unpackTar returns the regular files and the directories of a tar archive.
func unpackTar(archive io.Reader) (fstest.MapFS, error) {
	files := fstest.MapFS{}
	in := tar.NewReader(archive)

	for {
		header, err := in.Next()
		if errors.Is(err, io.EOF) {
			return files, nil
		}

		if err != nil {
			return nil, err
		}

		name := filepath.ToSlash(filepath.Clean(header.Name))
		mode := header.FileInfo().Mode()

		if name == "." || mode.Type()&^fs.ModeDir != 0 {
			continue
		}

		data := make([]byte, header.Size)
		if _, err := io.ReadFull(in, data); err != nil {
			return nil, err
		}

		files[name] = &fstest.MapFile{Data: data, Mode: mode}
	}
}
