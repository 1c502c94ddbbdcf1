package atomicfile

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// runRestricted returns the result of f on a thread that restrict has changed. The thread ends with it.
func runRestricted(t *testing.T, restrict, f func() error) error {
	t.Helper()

	var restrictErr error

	result := make(chan error)

	go func() {
		runtime.LockOSThread()

		restrictErr = restrict()

		result <- f()
	}()

	err := <-result

	if restrictErr != nil && os.Getenv("CI") != "" {
		t.Fatal("CI must run this test, but cannot restrict a thread:", restrictErr)
	}

	if restrictErr != nil {
		t.Skip("cannot restrict a thread:", restrictErr)
	}

	return err
}

// failSyncs makes each fsync of the calling thread fail, like a broken disk.
func failSyncs() error {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the system call
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FSYNC, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EIO)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	program := &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}

	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}

	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(program)))
	if errno != 0 {
		return errno
	}

	return nil
}

// dropCapabilities makes the modes of files apply to the calling thread, even if it is root's.
func dropCapabilities() error {
	var none [2]unix.CapUserData
	return unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0])
}

func TestChangesFailUnlessTheDiskConfirmsThem(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state")
	must(t, WriteVolatile(path, []byte("old")))

	err := runRestricted(t, failSyncs, func() error { return Write(path, []byte("new")) })
	if !errors.Is(err, unix.EIO) {
		t.Errorf("write: got %v, want %v", err, unix.EIO)
	}

	checkContent(t, path, "old") // after a power loss, a file that was renamed before its sync may be empty

	if err := runRestricted(t, failSyncs, func() error { return Remove(path) }); !errors.Is(err, unix.EIO) {
		t.Errorf("removal: got %v, want %v", err, unix.EIO)
	}
}

// A directory that cannot be read accepts new entries, but cannot be opened for a sync.
func TestWriteFailsUnlessEachNewEntryIsSynced(t *testing.T) {
	for _, name := range []string{"state", "two/levels/state"} {
		dir := t.TempDir()
		must(t, os.Chmod(dir, 0o300))
		t.Cleanup(func() { must(t, os.Chmod(dir, 0o700)) })

		path := filepath.Join(dir, name)

		err := runRestricted(t, dropCapabilities, func() error { return Write(path, []byte("new")) })
		if !errors.Is(err, os.ErrPermission) {
			t.Errorf("%s: got %v, want %v", name, err, os.ErrPermission)
		}

		checkContent(t, path, "new")
	}
}
