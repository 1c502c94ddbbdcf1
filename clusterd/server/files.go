package server

import (
	"os"
)

// ListStateFiles returns the names in a data directory that show that its server has created or joined a cluster.
func ListStateFiles() []string { return []string{keysFile, storeDir, etcdPrefixFile} }

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
