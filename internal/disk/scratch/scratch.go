// Package scratch creates temporary files that may be large, such as the copy of an image or a snapshot.
package scratch

import (
	"os"
	"runtime"
)

// Create calls create, which is os.CreateTemp or os.MkdirTemp. On Linux it prefers /var/tmp, because /tmp may be in
// memory, as in Debian 13: see file-hierarchy(7). TMPDIR overrides that.
func Create[T any](create func(dir, pattern string) (T, error), pattern string) (T, error) {
	if runtime.GOOS == "linux" && os.Getenv("TMPDIR") == "" {
		// A container may have only /tmp.
		if created, err := create("/var/tmp", pattern); err == nil {
			return created, nil
		}
	}

	return create("", pattern)
}
