//go:build !linux && !darwin

package diskspace

import "errors"

// Read is not supported on this platform.
func Read(string) (Usage, error) { return Usage{}, errors.ErrUnsupported }
