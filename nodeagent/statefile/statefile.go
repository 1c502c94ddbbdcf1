// Package statefile reads and writes the JSON files in which a node keeps state across restarts.
package statefile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

// Read decodes a file. ok is false, and the value is zero, if the file is missing or damaged.
// A missing file is not an error.
func Read[T any](path string) (value T, ok bool, err error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return value, false, ignoreMissing(err)
	}

	var decoded T
	if err := json.Unmarshal(b, &decoded); err != nil {
		return value, false, fmt.Errorf("decode %s: %w", path, err)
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

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	return err
}
