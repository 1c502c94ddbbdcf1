//go:build linux

package blockcopy

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"iter"
	"os"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/changes"
)

const (
	// ChunkSize is the unit of comparisons in bytes. The last chunk of a file may be shorter.
	ChunkSize = changes.ChunkSize
	// MaxData is the most bytes that one call of a Target gets.
	MaxData = 4 << 20
	// MaxLength is the length of the longest Extent.
	MaxLength = 256 << 20
)

var zeros [ChunkSize]byte

// Extent is a range of whole chunks of a file.
type Extent struct {
	Offset int64
	Length int64
	Data   []byte // nil for a hole, which reads as zeros; valid only during the call that gets it
}

// chunks yields the offset and the content of each chunk.
func (e Extent) chunks() iter.Seq2[int64, []byte] {
	return func(yield func(int64, []byte) bool) {
		for offset := e.Offset; offset < e.Offset+e.Length; offset += ChunkSize {
			if !yield(offset, e.chunk(offset)) {
				return
			}
		}
	}
}

// chunk returns the content of the chunk at an offset of the file.
func (e Extent) chunk(offset int64) []byte {
	start := offset - e.Offset
	length := min(ChunkSize, e.Length-start)

	if e.Data == nil {
		return zeros[:length]
	}

	return e.Data[start:][:length]
}

// Hash is the SHA-256 of a chunk. It is zero for a chunk of zeros.
type Hash [sha256.Size]byte

// Hashes returns the hash of each chunk.
func (e Extent) Hashes() (hashes []Hash) {
	for _, chunk := range e.chunks() {
		hashes = append(hashes, hashChunk(chunk))
	}

	return hashes
}

// Compare returns the offsets of the chunks that have other hashes than the given ones. It fails unless there is
// one for each chunk.
func (e Extent) Compare(hashes []Hash) (differing []int64, err error) {
	if want := (e.Length + ChunkSize - 1) / ChunkSize; int64(len(hashes)) != want {
		return nil, fmt.Errorf("got %d hashes for %d chunks", len(hashes), want)
	}

	for offset, chunk := range e.chunks() {
		other := hashes[(offset-e.Offset)/ChunkSize]

		isMissing := other == Hash{} && !isZero(chunk) // so the first pass computes no hashes
		if isMissing || hashChunk(chunk) != other {
			differing = append(differing, offset)
		}
	}

	return differing, nil
}

func hashChunk(chunk []byte) Hash {
	if isZero(chunk) {
		return Hash{}
	}

	return sha256.Sum256(chunk)
}

func isZero(chunk []byte) bool { return bytes.Equal(chunk, zeros[:len(chunk)]) }

// reader reads extents of a file into one buffer.
type reader struct {
	file   *os.File
	buffer []byte
}

func newReader(file *os.File) reader {
	// Read-ahead would put the holes into the page cache, where SEEK_DATA takes them for data.
	_ = unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_RANDOM)

	return reader{file: file, buffer: make([]byte, MaxData)}
}

// read returns the range from start to end, of at most MaxData bytes.
func (r reader) read(start, end int64) (Extent, error) {
	data := r.buffer[:end-start]
	if _, err := r.file.ReadAt(data, start); err != nil {
		return Extent{}, fmt.Errorf("read %d bytes at %d: %w", len(data), start, err)
	}

	return Extent{Offset: start, Length: end - start, Data: data}, nil
}

// prefetch starts to read a chunk into the page cache, so that the disk works on many scattered ones at once.
func (r reader) prefetch(offset int64) {
	_ = unix.Fadvise(int(r.file.Fd()), offset, ChunkSize, unix.FADV_WILLNEED) // read reports the errors
}

// walk calls visit for extents that cover the range from start to end, in order. It does not read holes.
func (r reader) walk(start, end int64, visit func(Extent) error) error {
	for start < end {
		e, err := r.readNext(start, end)
		if err != nil {
			return err
		}

		if err := visit(e); err != nil {
			return err
		}

		start += e.Length
	}

	return nil
}

// readNext returns the hole or the data at start.
func (r reader) readNext(start, end int64) (Extent, error) {
	data, err := unix.Seek(int(r.file.Fd()), start, unix.SEEK_DATA)

	switch {
	case errors.Is(err, unix.ENXIO): // only a hole follows
		data = end
	case err != nil: // the file system does not know of holes
		data = start
	case data < end:
		data -= data % ChunkSize
	}

	if data > start {
		return Extent{Offset: start, Length: min(data, end, start+MaxLength) - start}, nil
	}

	return r.read(start, min(end, start+MaxData))
}
