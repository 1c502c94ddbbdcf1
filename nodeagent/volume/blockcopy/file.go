//go:build linux

package blockcopy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"os"

	"golang.org/x/sys/unix"
)

// File is a Target on this machine: the file that a copy is written to. It is not safe for concurrent use.
type File struct{ reader }

// NewFile returns a file as a Target. The file must have the size of the source. The caller closes it.
func NewFile(file *os.File) File { return File{newReader(file)} }

// Compare implements Target.
func (f File) Compare(_ context.Context, source Extent) (differing []int64, err error) {
	err = f.walk(source.Offset, source.Offset+source.Length, func(own Extent) error {
		// An extent without data is a hole, and two holes are equal.
		if own.Data == nil && source.Data == nil {
			return nil
		}

		for offset, chunk := range own.chunks() {
			if !bytes.Equal(chunk, source.chunk(offset)) {
				differing = append(differing, offset)
			}
		}

		return nil
	})

	return differing, err
}

// Write implements Target.
func (f File) Write(_ context.Context, offset int64, data []byte) error {
	_, err := f.file.WriteAt(data, offset)
	return err
}

// Discard implements SparseTarget. It does nothing on a disk that cannot make holes.
func (f File) Discard(offset, length int64) error {
	err := unix.Fallocate(int(f.file.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, offset, length)
	if errors.Is(err, unix.EOPNOTSUPP) {
		return nil
	}

	return err
}

// Sync implements Target.
func (f File) Sync(context.Context) error { return f.file.Sync() }

// Hashes reads whole chunks within the file, and returns their hashes for Extent.Compare on another machine.
func (f File) Hashes(offset, length int64) (hashes []Hash, err error) {
	err = f.walk(offset, offset+length, func(e Extent) error {
		hashes = append(hashes, e.Hashes()...)
		return nil
	})

	return hashes, err
}

// Stamp returns a number that changes when the file is written or replaced. It is never 0, which means "no known copy"
// to the tracker of changed chunks.
func (f File) Stamp() (uint64, error) {
	var st unix.Stat_t
	if err := unix.Fstat(int(f.file.Fd()), &st); err != nil {
		return 0, err
	}

	hash := fnv.New64a()
	fmt.Fprintln(hash, st.Dev, st.Ino, st.Size, st.Ctim.Nano())

	return hash.Sum64() | 1, nil
}
