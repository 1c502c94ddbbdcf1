//go:build !unix

package maintenance

import "errors"

const untrustedFlags = 0

// Lock fails: the helper runs only on Linux.
func (d Dir) Lock() (unlock func(), err error) {
	return nil, errors.New("cannot lock " + d.lockPath() + ": maintenance needs Linux")
}

func (Dir) isUnlocked() bool { return true }
