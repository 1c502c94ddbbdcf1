// Package statefile reads and writes the JSON files in which a node keeps state across restarts.
//
// A file that cannot be read counts as missing, so that it never blocks the node. But it is not lost: KeepUnreadable
// keeps a copy, which the node reports.
package statefile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/migrate"
)

// Read decodes a file. ok is false, and the value is zero, if the file is missing or unreadable.
// A missing file is not an error. Of an unreadable one it keeps a copy.
func Read[T any](path string) (value T, ok bool, err error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return value, false, keepAfter(err, path)
	}

	var decoded T
	if err := migrate.Unmarshal(b, &decoded); err != nil {
		return value, false, keepAfter(fmt.Errorf("decode %s: %w", path, err), path)
	}

	return decoded, true, nil
}

// Write replaces a file atomically and durably. Only its owner can read it.
// Calls for the same file must not overlap.
func Write(path string, value any) error {
	b, err := json.Marshal(value)
	if err != nil {
		return fmt.Errorf("encode %s: %w", path, err)
	}

	return replaceFile(path, b)
}

func replaceFile(path string, content []byte) error {
	_ = atomicfile.RemoveLeftovers(path) // they only take space, and the next write tries again

	return atomicfile.Write(path, content)
}

// Remove deletes a file if it exists.
func Remove(path string) error { return atomicfile.Remove(path) }

// keepAfter keeps a copy of a file whose read has failed with err, and returns err unless the file is missing.
func keepAfter(err error, path string) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	return errors.Join(err, KeepUnreadable(path))
}
