//go:build linux

// Package layerdir finds and repairs damage in the directory of an unpacked image layer. Layers may be hostile, so
// it follows no links, and opens only regular files and directories.
package layerdir

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// Depth is how much of a file a checksum covers.
type Depth string

// The depths of a checksum.
const (
	Metadata Depth = "metadata" // name, type, mode, owner, size, and target of a link
	Content  Depth = "content"  // also the bytes
)

// ComputeChecksum returns a checksum of all files below dir. It finds accidents, not attacks.
func ComputeChecksum(ctx context.Context, dir string, depth Depth) (string, error) {
	sum := crc32.NewIEEE()
	linked := checksums{}

	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		// The directory itself only holds the layer, and Repair would not restore its mode or owner.
		if err := errors.Join(err, ctx.Err()); err != nil || path == dir {
			return err
		}

		f, err := linked.inspect(path, depth)
		fmt.Fprintf(sum, "%q %d %d %d %d %q %d\n", path[len(dir):], f.mode, f.uid, f.gid, f.size, f.link, f.checksum)

		return err
	})

	return fmt.Sprintf("%08x", sum.Sum32()), err
}

// file has the properties that are equal whenever a layer is unpacked.
type file struct {
	mode     fs.FileMode
	uid, gid uint32
	size     int64
	link     string
	checksum uint32
}

// checksums caches the checksums of files with several hard links, by inode. Otherwise a small hostile layer with many
// links to one large file would have that file read once for each link.
type checksums map[uint64]uint32

func (linked checksums) inspect(path string, depth Depth) (file, error) {
	info, err := os.Lstat(path)
	if err != nil {
		return file{}, err
	}

	owner := info.Sys().(*syscall.Stat_t)
	f := file{mode: info.Mode(), uid: owner.Uid, gid: owner.Gid}

	switch {
	case f.mode.Type() == fs.ModeSymlink:
		f.link, err = os.Readlink(path)
	case f.mode.IsRegular():
		f.size = info.Size()
		if depth == Content {
			f.checksum, err = linked.read(path, owner)
		}
	}

	return f, err
}

func (linked checksums) read(path string, stat *syscall.Stat_t) (uint32, error) {
	if sum, isKnown := linked[stat.Ino]; isKnown {
		return sum, nil
	}

	content, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer content.Close()

	sum := crc32.NewIEEE()
	_, err = io.Copy(sum, content)

	if err == nil && stat.Nlink > 1 {
		linked[stat.Ino] = sum.Sum32()
	}

	return sum.Sum32(), err
}

// Repair makes the directory damaged equal to intact, from which it moves the files that differ. The other files
// stay in place, because running containers may use them. Both must be on the same file system.
func Repair(damaged, intact string) error { return checksums{}.repairDir(damaged, intact) }

func (linked checksums) repairDir(damaged, intact string) error {
	present, presentErr := os.ReadDir(damaged)
	wanted, wantedErr := os.ReadDir(intact)

	if err := errors.Join(presentErr, wantedErr); err != nil {
		return err
	}

	for _, entry := range present {
		_, err := os.Lstat(filepath.Join(intact, entry.Name()))
		if errors.Is(err, fs.ErrNotExist) {
			err = os.RemoveAll(filepath.Join(damaged, entry.Name()))
		}

		if err != nil {
			return err
		}
	}

	for _, entry := range wanted {
		err := linked.repairEntry(filepath.Join(damaged, entry.Name()), filepath.Join(intact, entry.Name()))
		if err != nil {
			return err
		}
	}

	return nil
}

func (linked checksums) repairEntry(damaged, intact string) error {
	want, err := linked.inspect(intact, Content)
	if err != nil {
		return err
	}

	got, err := linked.inspect(damaged, Content) // a file that cannot be read is replaced, too

	switch {
	case err == nil && got.mode.IsDir() && want.mode.IsDir():
		ownerErr := os.Lchown(damaged, int(want.uid), int(want.gid))
		modeErr := os.Chmod(damaged, want.mode)

		return errors.Join(ownerErr, modeErr, linked.repairDir(damaged, intact))
	case err == nil && got == want:
		return nil
	}

	if err := os.RemoveAll(damaged); err != nil {
		return err
	}

	return os.Rename(intact, damaged)
}
