// Package spool creates temporary files for large request bodies, such as images and snapshots.
package spool

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/go-hclog"
)

const fileName = "spool-*.tar"

// Dir is the directory of the files. If it is "", the files are in the system's directory for temporary files.
type Dir string

// Create creates a file. The caller must remove it.
func (d Dir) Create() (*os.File, error) {
	if d != "" {
		if err := os.MkdirAll(string(d), 0o700); err != nil {
			return nil, fmt.Errorf("create the spool directory: %w", err)
		}
	}

	return os.CreateTemp(string(d), fileName)
}

// Clean removes files that a killed process left behind. It does nothing in the system's directory, since another
// process may use the files there.
func (d Dir) Clean(log hclog.Logger) {
	if d == "" {
		return
	}

	left, _ := filepath.Glob(filepath.Join(string(d), fileName)) // fails only for a malformed pattern
	for _, path := range left {
		if err := os.Remove(path); err != nil {
			log.Warn("spool file not removed", "path", path, "error", err)
		}
	}
}
