//go:build linux

package volume

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

// fillsDir has the state of each directory that gets files of an image. It is beside contentDir: pods cannot reach
// it, and it moves with the file system. The state is the suffix of a directory's name:
//
//	.partial  the copy is being written; after a crash, it starts again
//	.ready    the copy is complete and durable, and its files are being renamed; after a crash, that continues
//	.done     nothing is ever copied again
const fillsDir = "from_image"

// Fill gives the directory of a mount its first files, once. The pod must have its mounts. write creates the files in
// an empty directory, whose owner and mode it also sets.
//
// If the directory has files of its own, Fill changes nothing, and isOccupied is true for the first call. The error
// is a *PathError if somebody must change the volume.
func (s *Store) Fill(
	ctx context.Context, p *api.Pod, c api.ImageCopy, write func(dir string) error,
) (isOccupied bool, err error) {
	if p.Spec.VolumeDrivers[c.Mount.Volume] != "" { // it has no place for fillsDir
		return false, &PathError{
			Field:   c.Field,
			Message: "is only for local volumes, and volume " + c.Mount.Volume + " has a driver",
			Advice:  "copy the files with an init container",
		}
	}

	uid := p.Spec.VolumeIDs[c.Mount.Volume]
	if err := checkUID(uid); err != nil {
		return false, err
	}

	unlock, err := s.fills.LockContext(ctx, uid)
	if err != nil {
		return false, err
	}
	defer unlock()

	content, err := findContent(s.point(uid))
	if err != nil {
		return false, err
	}

	isOccupied, err = newFill(content, c.Mount.Path).run(write)

	return isOccupied, explainSubdir(c.Field, c.Mount, err)
}

// dirFill is the copy into one directory of a volume.
type dirFill struct {
	content, path        string // the volume's content directory, and the target relative to it
	partial, ready, done string
}

func newFill(content, path string) dirFill {
	sum := sha256.Sum256([]byte(path))
	state := filepath.Join(filepath.Dir(content), fillsDir, hex.EncodeToString(sum[:16]))

	return dirFill{
		content: content,
		path:    path,
		partial: state + ".partial",
		ready:   state + ".ready",
		done:    state + ".done",
	}
}

func (f dirFill) run(write func(dir string) error) (isOccupied bool, err error) {
	if _, err := os.Lstat(f.done); !errors.Is(err, fs.ErrNotExist) {
		return false, err // nil if the fill is already done
	}

	_, err = os.Lstat(f.ready)
	if errors.Is(err, fs.ErrNotExist) {
		isOccupied, err = f.prepare(write)
	}

	switch {
	case err != nil:
		return false, err
	case isOccupied:
		// Errors are ignored, because a full volume must not keep its app from starting.
		_ = os.MkdirAll(f.done, 0o700)
		_ = atomicfile.SyncDir(filepath.Dir(f.done))

		return true, nil
	}

	return false, f.publish()
}

// prepare writes the copy and marks it as ready. It gives up if the target directory has files, which it checks both
// before and after the writing.
func (f dirFill) prepare(write func(dir string) error) (isOccupied bool, err error) {
	if err := os.RemoveAll(f.partial); err != nil {
		return false, err
	}

	if isOccupied, err := f.isOccupied(); err != nil || isOccupied {
		return isOccupied, err
	}

	if err := os.MkdirAll(f.partial, 0o700); err != nil {
		return false, err
	}

	defer os.RemoveAll(f.partial)

	if err := write(f.partial); err != nil {
		return false, err
	}

	if err := atomicfile.SyncFileSystem(f.partial); err != nil {
		return false, err
	}

	if isOccupied, err := f.isOccupied(); err != nil || isOccupied { // another app may have written meanwhile
		return isOccupied, err
	}

	return false, os.Rename(f.partial, f.ready)
}

func (f dirFill) isOccupied() (bool, error) {
	dir, err := makeSubdir(f.content, f.path)
	if err != nil {
		return false, err
	}
	defer dir.Close()

	return hasFiles(dir, 0)
}

// maxEmptyDepth limits the search for files. Deeper directories count as files.
const maxEmptyDepth = 64

// hasFiles reports whether there is anything but directories below dir. Directories do not count, because they may have
// been created as the paths of other mounts.
func hasFiles(dir *os.File, depth int) (bool, error) {
	if depth >= maxEmptyDepth {
		return true, nil
	}

	for {
		names, err := dir.Readdirnames(1)
		if errors.Is(err, io.EOF) {
			return false, nil
		}

		if err != nil {
			return false, err
		}

		child, err := openDir(dir, names[0])
		if isNoDir(err) {
			return true, nil
		}

		if err != nil {
			return false, err
		}

		found, err := hasFiles(child, depth+1)
		child.Close()

		if found || err != nil {
			return found, err
		}
	}
}

// publish moves the files of a ready copy into the target directory. It cannot replace the directory as a whole,
// because pods have mounted it.
func (f dirFill) publish() error {
	from, err := os.Open(f.ready)
	if err != nil {
		return err
	}
	defer from.Close()

	to, err := makeSubdir(f.content, f.path)
	if err != nil {
		return err
	}
	defer to.Close()

	if err := moveEntries(from, to); err != nil {
		return err
	}

	if err := os.Rename(f.ready, f.done); err != nil {
		return err
	}

	return atomicfile.SyncDir(filepath.Dir(f.done))
}

// moveEntries renames the entries of one directory into another. It replaces nothing, and merges directories.
func moveEntries(from, to *os.File) error {
	names, err := from.Readdirnames(0)
	if err != nil {
		return err
	}

	for _, name := range names {
		err := unix.Renameat2(int(from.Fd()), name, int(to.Fd()), name, unix.RENAME_NOREPLACE)
		if errors.Is(err, unix.EEXIST) {
			err = mergeDirs(from, to, name)
		}

		// isNoDir means that both sides have the name, and one is no directory. The volume then keeps its own entry.
		if err != nil && !isNoDir(err) {
			return fmt.Errorf("move %q: %w", name, err)
		}
	}

	return adoptOwner(from, to)
}

func mergeDirs(fromParent, toParent *os.File, name string) error {
	from, err := openDir(fromParent, name)
	if err != nil {
		return err
	}
	defer from.Close()

	to, err := openDir(toParent, name)
	if err != nil {
		return err
	}
	defer to.Close()

	return moveEntries(from, to)
}

// adoptOwner copies the owner and the mode from one directory to another, unless somebody has changed those of the
// target. An unchanged directory belongs to root and has mode 0777, as makeSubdir creates it.
func adoptOwner(from, to *os.File) error {
	var want, got unix.Stat_t
	if err := errors.Join(unix.Fstat(int(from.Fd()), &want), unix.Fstat(int(to.Fd()), &got)); err != nil {
		return err
	}

	isOfRoot := got.Uid == 0 && got.Gid == 0
	isHalfAdopted := got.Uid == want.Uid && got.Gid == want.Gid // a crash came before the mode
	hasOtherOwner := !isOfRoot && !isHalfAdopted

	if hasOtherOwner || got.Mode&^unix.S_IFMT != 0o777 {
		return nil
	}

	if err := to.Chown(int(want.Uid), int(want.Gid)); err != nil {
		return err
	}

	return unix.Fchmod(int(to.Fd()), want.Mode&^unix.S_IFMT)
}
