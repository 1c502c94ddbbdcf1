//go:build !unix

package helper

import "io/fs"

func isOwnedByRoot(fs.FileInfo) bool { return false }
