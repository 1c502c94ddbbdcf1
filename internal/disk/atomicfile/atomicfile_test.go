package atomicfile

import (
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func must(t *testing.T, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}

func checkContent(t *testing.T, path, want string) {
	t.Helper()

	if got, err := os.ReadFile(path); err != nil || string(got) != want {
		t.Errorf("got content %q, %v, want %q", got, err, want)
	}
}

func checkFiles(t *testing.T, dir string, want ...string) {
	t.Helper()

	entries, err := os.ReadDir(dir)
	must(t, err)

	var got []string
	for _, entry := range entries {
		got = append(got, entry.Name())
	}

	if !slices.Equal(got, want) {
		t.Errorf("got files %q, want %q", got, want)
	}
}

func checkMode(t *testing.T, path string, want os.FileMode) {
	t.Helper()

	info, err := os.Stat(path)
	must(t, err)

	if got := info.Mode().Perm(); got != want && runtime.GOOS != "windows" {
		t.Errorf("%s has mode %s, want %s", path, got, want)
	}
}

// startReplacing returns an uncommitted file with the content "new".
func startReplacing(t *testing.T, path string) *File {
	t.Helper()

	file, err := Create(path)
	must(t, err)
	t.Cleanup(file.Discard)

	_, err = file.WriteString("new")
	must(t, err)

	return file
}

func TestWrite(t *testing.T) {
	for name, write := range map[string]func(string, []byte) error{"durable": Write, "volatile": WriteVolatile} {
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "missing")
			path := filepath.Join(dir, "state")

			for _, content := range []string{"the first content", "shorter"} {
				must(t, write(path, []byte(content)))
				checkContent(t, path, content)
			}

			checkFiles(t, dir, "state")
			checkMode(t, dir, 0o700)
			checkMode(t, path, 0o600)
		})
	}
}

func TestFailedWriteLeavesNoFile(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "state")
	must(t, os.Mkdir(path, 0o700))

	if err := Write(path, []byte("new")); err == nil {
		t.Error("replacing a directory succeeded, want an error")
	}

	checkFiles(t, dir, "state")
}

func TestOnlyCommitChangesContent(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "state")
	must(t, Write(path, []byte("old")))

	startReplacing(t, path).Discard()
	checkFiles(t, dir, "state")

	file := startReplacing(t, path)
	checkContent(t, path, "old")

	must(t, file.Commit())
	file.Discard()
	checkContent(t, path, "new")
}

func TestRemoveLeftovers(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "state")
	must(t, Write(path, []byte("old")))
	must(t, startReplacing(t, path).Close())
	other := startReplacing(t, filepath.Join(dir, "state-2")) // its temporary name has the same prefix

	must(t, RemoveLeftovers(path))
	checkFiles(t, dir, filepath.Base(other.Name()), "state")

	must(t, RemoveLeftovers(filepath.Join(dir, "missing", "state")))
}

func TestRemove(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "state")
	must(t, Write(path, []byte("old")))
	must(t, startReplacing(t, path).Close())

	for range 2 {
		must(t, Remove(path))
		checkFiles(t, dir)
	}
}

func TestSyncDirWithoutSupport(t *testing.T) {
	testkit.Require(t, testkit.Linux)

	must(t, SyncDir("/proc")) // it cannot sync directories
}
