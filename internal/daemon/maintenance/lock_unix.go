//go:build unix

package maintenance

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// The helper is the service that installs versions and reboots for a daemon. It runs as root, but works in a directory
// that the daemon owns, so it trusts no file there.

// untrustedFlags keep a compromised daemon from making root follow a symbolic link, or wait for a named pipe.
const untrustedFlags = syscall.O_NOFOLLOW | syscall.O_NONBLOCK

// Lock shows that the helper runs, until unlock is called or its process ends. It waits for another holder.
func (d Dir) Lock() (unlock func(), err error) {
	file, err := d.openLock()
	if err != nil {
		return nil, err
	}

	if err := syscall.Flock(int(file.Fd()), syscall.LOCK_EX); err != nil {
		_ = file.Close()
		return nil, fmt.Errorf("lock %s: %w", d.lockPath(), err)
	}

	return func() { _ = file.Close() }, nil
}

// openLock opens the lock file. A new one is readable only by the daemon, because any user who can read it could hold
// the lock and block the helper.
func (d Dir) openLock() (*os.File, error) {
	file, err := openRegular(d.lockPath(), os.O_RDONLY|os.O_CREATE|os.O_EXCL)
	if errors.Is(err, os.ErrExist) {
		return openRegular(d.lockPath(), os.O_RDONLY)
	}

	if err != nil {
		return nil, err
	}

	if err := d.giveToDaemon(file); err != nil {
		_ = file.Close()
		return nil, err
	}

	return file, nil
}

// giveToDaemon makes the owner of the directory the owner of a file. The helper must have just created the file:
// any other may be a hard link to a file of root.
func (d Dir) giveToDaemon(file *os.File) error {
	info, err := os.Stat(string(d))
	if err != nil {
		return err
	}

	return file.Chown(int(info.Sys().(*syscall.Stat_t).Uid), -1)
}

// IsDpkgLocked reports whether it is certain that a program such as apt changes the packages of the machine.
func IsDpkgLocked() bool {
	file, err := os.Open(filepath.Join(cmp.Or(os.Getenv("DPKG_ADMINDIR"), "/var/lib/dpkg"), "lock-frontend"))
	if err != nil {
		return false
	}
	defer file.Close()

	lock := syscall.Flock_t{Type: syscall.F_WRLCK}
	err = syscall.FcntlFlock(file.Fd(), syscall.F_GETLK, &lock)

	return err == nil && lock.Type != syscall.F_UNLCK
}

// isUnlocked reports whether it is certain that no helper runs.
func (d Dir) isUnlocked() bool {
	file, err := openRegular(d.lockPath(), os.O_RDONLY)
	if err != nil {
		return errors.Is(err, os.ErrNotExist)
	}
	defer file.Close()

	return syscall.Flock(int(file.Fd()), syscall.LOCK_SH|syscall.LOCK_NB) == nil
}
