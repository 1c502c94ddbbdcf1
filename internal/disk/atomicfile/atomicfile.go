// Package atomicfile replaces files so that readers see the old or the new content, and never a part of it.
//
// Write, File.Commit and Remove are also durable: after they return, the change survives a power loss.
// They sync the file and its directories. New files get mode 0600, and missing directories 0700.
package atomicfile

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
)

// Write replaces the file at path atomically and durably.
func Write(path string, data []byte) error {
	return write(path, data, (*File).Commit)
}

// WritePublic is Write for a file that all users may read.
func WritePublic(path string, data []byte) error {
	return write(path, data, func(f *File) error {
		if err := f.Chmod(0o644); err != nil {
			return fmt.Errorf("replace %s: %w", path, err)
		}

		return f.Commit()
	})
}

// WriteVolatile replaces the file at path atomically, without waiting for the disk. After a power loss
// the file may be empty or outdated, so use it for state that a reboot discards.
func WriteVolatile(path string, data []byte) error {
	return write(path, data, (*File).CommitVolatile)
}

func write(path string, data []byte, commit func(*File) error) error {
	file, err := Create(path)
	if err != nil {
		return err
	}
	defer file.Discard()

	if _, err := file.Write(data); err != nil {
		return fmt.Errorf("replace %s: %w", path, err)
	}

	return commit(file)
}

// File is the next content of a file. Until it is committed, it is a hidden file in the same directory.
type File struct {
	*os.File

	target      string
	changedDirs []string // the directory of target, and the parents of those that Create has made
}

// Create starts to replace the file at path. Callers must defer Discard.
func Create(path string) (*File, error) {
	dir := filepath.Dir(path)

	changedDirs := []string{dir}
	for d := dir; isMissing(d) && d != filepath.Dir(d); d = filepath.Dir(d) {
		changedDirs = append(changedDirs, filepath.Dir(d))
	}

	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("replace %s: %w", path, err)
	}

	temporary, err := os.CreateTemp(dir, temporaryPrefix(path)+"*")
	if err != nil {
		return nil, fmt.Errorf("replace %s: %w", path, err)
	}

	return &File{File: temporary, target: path, changedDirs: changedDirs}, nil
}

func isMissing(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, os.ErrNotExist)
}

// Commit closes the file, and makes it the content of its path atomically and durably.
func (f *File) Commit() error {
	// The content must be on the disk before the rename, or a power loss could leave an empty file.
	if err := f.Sync(); err != nil {
		return fmt.Errorf("replace %s: %w", f.target, err)
	}

	if err := f.CommitVolatile(); err != nil {
		return err
	}

	for _, dir := range f.changedDirs {
		if err := SyncDir(dir); err != nil {
			return err
		}
	}

	return nil
}

// CommitVolatile is Commit without waiting for the disk. See WriteVolatile.
func (f *File) CommitVolatile() error {
	if err := f.Close(); err != nil {
		return fmt.Errorf("replace %s: %w", f.target, err)
	}

	if err := os.Rename(f.Name(), f.target); err != nil {
		return fmt.Errorf("replace %s: %w", f.target, err)
	}

	return nil
}

// Discard removes the new content. It does nothing after a successful commit.
func (f *File) Discard() {
	_ = f.Close()
	_ = os.Remove(f.Name())
}

// Remove durably removes the file at path if it exists, and its leftovers: see RemoveLeftovers.
func Remove(path string) error {
	if err := RemoveLeftovers(path); err != nil {
		return err
	}

	// The directory may be missing too, and SyncDir would then fail.
	if isMissing(path) {
		return nil
	}

	if err := removeIfExists(path); err != nil {
		return err
	}

	return SyncDir(filepath.Dir(path))
}

// RemoveLeftovers removes the uncommitted content that killed processes have left for path.
// Nobody may be replacing the file at the same time: their commit would fail.
func RemoveLeftovers(path string) error {
	dir := filepath.Dir(path)

	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("remove the leftovers of %s: %w", path, err)
	}

	prefix := temporaryPrefix(path)

	for _, entry := range entries {
		// os.CreateTemp appends digits. The same prefix with anything else belongs to a file with a longer name.
		suffix, hasPrefix := strings.CutPrefix(entry.Name(), prefix)
		if !hasPrefix || strings.Trim(suffix, "0123456789") != "" {
			continue
		}

		if err := removeIfExists(filepath.Join(dir, entry.Name())); err != nil {
			return fmt.Errorf("remove the leftovers of %s: %w", path, err)
		}
	}

	return nil
}

func removeIfExists(path string) error {
	if err := os.Remove(path); !errors.Is(err, os.ErrNotExist) {
		return err
	}

	return nil
}

func temporaryPrefix(path string) string { return "." + filepath.Base(path) + "-" }

// SyncDir makes the creation, renaming and removal of the files in a directory durable.
// It does nothing where directories cannot be synced: on Windows, and on some network and FUSE file systems.
func SyncDir(path string) error {
	if runtime.GOOS == "windows" {
		return nil
	}

	dir, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("sync a directory: %w", err)
	}

	err = dir.Sync()
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		err = nil
	}

	return errors.Join(err, dir.Close())
}
