//go:build unix

package maintenance

import (
	"errors"
	"fmt"
	"os"
	"syscall"
)

const untrustedFlags = syscall.O_NOFOLLOW | syscall.O_NONBLOCK

// Lock shows that the helper runs, until unlock is called or its process ends. It waits for another holder.
func (d Dir) Lock() (unlock func(), err error) {
	file, err := openRegular(d.lockPath(), os.O_RDONLY|os.O_CREATE)
	if err != nil {
		return nil, err
	}

	if err := syscall.Flock(int(file.Fd()), syscall.LOCK_EX); err != nil {
		_ = file.Close()
		return nil, fmt.Errorf("lock %s: %w", d.lockPath(), err)
	}

	return func() { _ = file.Close() }, nil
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
