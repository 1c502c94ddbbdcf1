//go:build !unix

package maintenance

import (
	"errors"
	"os"
)

const untrustedFlags = 0

// Lock fails: the helper runs only on Linux.
func (d Dir) Lock() (unlock func(), err error) {
	return nil, errors.New("cannot lock " + d.lockPath() + ": maintenance needs Linux")
}

func (Dir) isUnlocked() bool { return true }

func (Dir) giveToDaemon(*os.File) error { return nil }

// IsDpkgLocked returns false: only Linux has dpkg.
func IsDpkgLocked() bool { return false }
