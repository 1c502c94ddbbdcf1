package statefile

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

// The copy of an unreadable file is named .<name>.unreadable-<hash of its content>. The leading dot hides it from
// those who list a directory of records, in all versions. The hash keeps one copy, however often the file is read.
const unreadableMark = ".unreadable-"

func unreadablePrefix(path string) string { return "." + filepath.Base(path) + unreadableMark }

// KeepUnreadable keeps a copy of a file that this version cannot read, so that the next write does not lose it.
// Another version may have written it, and can still read it. The node reports each copy until somebody deletes it.
// A missing file is not an error.
//
// The copy is a hard link, which needs no space on a full disk. So the file must be replaced, not changed in place.
func KeepUnreadable(path string) error {
	content, _ := os.ReadFile(path) // a file with I/O errors is kept, too
	name := fmt.Sprintf("%s%.4x", unreadablePrefix(path), sha256.Sum256(content))

	err := os.Link(path, filepath.Join(filepath.Dir(path), name))
	if err != nil && !errors.Is(err, fs.ErrExist) && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("keep a copy of the unreadable file: %w", err)
	}

	return nil
}

// RemoveUnreadable deletes the copies of a file, once the pod or volume that it describes is gone.
func RemoveUnreadable(path string) (err error) {
	for _, kept := range ListUnreadable(filepath.Dir(path)) {
		if strings.HasPrefix(filepath.Base(kept), unreadablePrefix(path)) {
			err = errors.Join(err, atomicfile.Remove(kept))
		}
	}

	return err
}

// ListUnreadable returns the paths of the copies in some directories. It does not search their subdirectories.
func ListUnreadable(dirs ...string) (copies []string) {
	for _, dir := range dirs {
		entries, _ := os.ReadDir(dir) // many directories exist only once they are needed

		for _, entry := range entries {
			if strings.HasPrefix(entry.Name(), ".") && strings.Contains(entry.Name(), unreadableMark) {
				copies = append(copies, filepath.Join(dir, entry.Name()))
			}
		}
	}

	return copies
}

// FindOriginal returns the path of the file of which kept is a copy.
func FindOriginal(kept string) string {
	name, _, _ := strings.Cut(strings.TrimPrefix(filepath.Base(kept), "."), unreadableMark)
	return filepath.Join(filepath.Dir(kept), name)
}
