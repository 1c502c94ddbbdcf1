//go:build linux

package volume

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

func (s *Store) restorePoints() string { return filepath.Join(s.cfg.RunDir, "restores") } // by UID

// CreateFrom is like Create, but calls fill to write the first files of the volume into a directory. The volume exists
// only after fill has succeeded. Its label, the metadata beside the data, gets IsNew, which means that no pod has used
// the data. Existing data is replaced only if it has that mark.
func (s *Store) CreateFrom(uid string, label Label, size int64, fill func(dir string) error) error {
	if err := checkUID(uid); err != nil {
		return err
	}

	if err := s.beginRestore(uid, label); err != nil {
		return err
	}

	defer func() {
		defer s.locks.Lock(uid)()

		s.copyState(uid).open-- // undoes beginRestore, so that Remove works again
	}()

	commit := func(file *atomicfile.File) error {
		if err := fillImage(file.Name(), filepath.Join(s.restorePoints(), uid), fill); err != nil {
			return err
		}

		return file.Commit()
	}

	return create(s.image(uid), size, commit, append(chooseLayout(size), "-L", fileSystemName(uid))...)
}

// ReadFiles calls read with the directory of a volume's files. The volume stays mounted meanwhile, and is not removed.
func (s *Store) ReadFiles(uid string, read func(dir string) error) error {
	if err := checkUID(uid); err != nil {
		return err
	}

	c := &Copy{store: s, uid: uid}
	defer c.Close()

	if err := c.mount(); err != nil {
		return err
	}

	dir, err := findContent(s.point(uid))
	if err != nil {
		return err
	}

	return read(dir)
}

// beginRestore prepares the directory of a volume, and keeps Remove away from it. The volume stays unlocked, because
// filling it may take hours.
func (s *Store) beginRestore(uid string, label Label) error {
	defer s.locks.Lock(uid)()

	_, err := os.Lstat(s.image(uid))
	if !errors.Is(err, fs.ErrNotExist) && !s.readLabel(uid).IsNew {
		return fmt.Errorf("create %s: %w", s.image(uid), cmp.Or(err, fs.ErrExist))
	}

	label.IsNew = true
	if err := s.SetLabel(uid, label); err != nil {
		return err
	}

	if err := atomicfile.Remove(s.image(uid)); err != nil {
		return err
	}

	// The restore counts as a copy, during which Remove refuses.
	s.copyState(uid).open++

	return nil
}

// fillImage mounts the file system in the file image at point, lets fill write to it, and flushes it to the disk.
func fillImage(image, point string, fill func(dir string) error) (err error) {
	if err := mountImage(image, point); err != nil {
		return err
	}

	// MNT_DETACH lets the unmount succeed even if another process still uses the mount.
	defer func() { err = errors.Join(err, unmountImage(point, unix.MNT_DETACH)) }()

	dir, err := findContent(point)
	if err != nil {
		return err
	}

	// Opened first, so that Syncfs reports all errors of writing back.
	top, err := os.Open(point)
	if err != nil {
		return err
	}
	defer top.Close()

	if err := fill(dir); err != nil {
		return err
	}

	return unix.Syncfs(int(top.Fd()))
}
