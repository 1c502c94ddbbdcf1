package server

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

// removedFile in the data directory records that the server was removed from the cluster, and
// by whom. The other servers report this only once.
const removedFile = "removed"

// checkRemoved returns an error if the server was removed from the cluster.
func checkRemoved(dataDir string) error {
	b, err := os.ReadFile(filepath.Join(dataDir, removedFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	if err != nil {
		return err
	}

	removal := &apiserver.RemovedError{}
	if err := json.Unmarshal(b, removal); err != nil {
		return &apiserver.RemovedError{} // only the details are lost
	}

	return removal
}

// recordRemoval returns err unchanged, except if this server was removed from the cluster: it
// then records the removal for the next start, and adds how to join again.
func recordRemoval(dataDir, name string, err error) error {
	removal, ok := errors.AsType[*apiserver.RemovedError](err)
	if !ok {
		return err
	}

	err = fmt.Errorf("%w; to join again: empty %s, and start with --join and a new token from "+
		"clusterd token create --role server --machine %s", err, dataDir, name)

	return errors.Join(err, saveRemoval(dataDir, removal))
}

// saveRemoval writes removedFile.
func saveRemoval(dataDir string, removal *apiserver.RemovedError) error {
	encoded, err := json.Marshal(removal)
	if err != nil {
		return err
	}

	return atomicfile.Write(filepath.Join(dataDir, removedFile), encoded)
}
