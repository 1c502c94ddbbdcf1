//go:build linux

package usage

import (
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestDeletedFilesCountOnce(t *testing.T) {
	const size = 1 << 20

	check := func(err error) {
		t.Helper()

		if err != nil {
			t.Fatal(err)
		}
	}

	dir := t.TempDir()
	content := make([]byte, size)
	_, err := rand.Read(content)
	check(err)

	holder := exec.Command("sleep", "1000")

	for _, name := range []string{"gone", "kept (deleted)"} {
		check(os.WriteFile(filepath.Join(dir, name), content, 0o600))

		file, err := os.Open(filepath.Join(dir, name))
		check(err)
		t.Cleanup(func() { file.Close() })

		holder.ExtraFiles = append(holder.ExtraFiles, file, file)
	}

	check(os.Remove(filepath.Join(dir, "gone")))
	check(holder.Start())
	t.Cleanup(func() {
		_ = holder.Process.Kill()
		_ = holder.Wait() // reports the signal
	})

	var system unix.Statfs_t
	check(unix.Statfs(dir, &system))

	pids := []uint32{uint32(holder.Process.Pid)}
	if got := measureDeletedFiles(pids, system.Type); got.Files != 1 || got.Bytes < size || got.Bytes >= 2*size {
		t.Errorf("got %+v, want one file of %d bytes", got, size)
	}

	if got := measureDeletedFiles(pids, unix.PROC_SUPER_MAGIC); got.Files != 0 {
		t.Errorf("on another file system: got %+v, want nothing", got)
	}
}
