//go:build unix

package helper

import (
	"io/fs"
	"syscall"
)

func isOwnedByRoot(info fs.FileInfo) bool {
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && stat.Uid == 0
}
