//go:build linux

package blockcopy

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"iter"
	"os"
	"unsafe"

	"golang.org/x/sync/errgroup"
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

const maxParallelReads = 32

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

// slice returns the content of a range within the extent.
func (e Extent) slice(s span) []byte {
	if e.Data == nil {
		return make([]byte, s.end-s.start)
	}

	return e.Data[s.start-e.Offset : s.end-e.Offset]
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

		// Data differs from a chunk of zeros without being hashed, so a copy to an empty target computes no hashes.
		isMissing := other == Hash{} && !isZero(chunk)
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

// span is a range of whole chunks of a file, without their content.
type span struct{ start, end int64 }

// joinChunks returns the ranges of adjacent chunks in a file of size bytes. offsets must ascend.
func joinChunks(offsets []int64, size int64) (ranges []span) {
	for _, offset := range offsets {
		end := min(offset+ChunkSize, size)

		if last := len(ranges) - 1; last >= 0 && ranges[last].end == offset {
			ranges[last].end = end
		} else {
			ranges = append(ranges, span{offset, end})
		}
	}

	return ranges
}

// reader reads extents of a file into one buffer. The file may be open for direct I/O.
type reader struct {
	file   *os.File
	buffer []byte
}

func newReader(file *os.File) reader {
	// Read-ahead would put the holes into the page cache, where SEEK_DATA takes them for data.
	_ = unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_RANDOM)

	// Direct I/O needs memory, offsets and lengths that are multiples of the disk's sector size. ChunkSize is one.
	buffer := make([]byte, MaxData+ChunkSize)
	padding := -uintptr(unsafe.Pointer(&buffer[0])) % ChunkSize

	return reader{file: file, buffer: buffer[padding:]}
}

// read returns the content of ranges that together have at most MaxData bytes. It reads them in parallel, because
// one scattered read after another would take a round trip to the disk each.
func (r reader) read(ranges ...span) ([]Extent, error) {
	var reads errgroup.Group
	reads.SetLimit(maxParallelReads)

	extents := make([]Extent, len(ranges))
	free := r.buffer

	for i, s := range ranges {
		length := s.end - s.start
		wholeChunks := free[:(length+ChunkSize-1)/ChunkSize*ChunkSize]
		free = free[len(wholeChunks):]
		extents[i] = Extent{Offset: s.start, Length: length, Data: wholeChunks[:length]}

		reads.Go(func() error {
			// Direct I/O reads whole chunks, so a short last chunk gives an error although all its bytes have arrived.
			if n, err := r.file.ReadAt(wholeChunks, s.start); int64(n) < length {
				return fmt.Errorf("read %d bytes at %d: %w", length, s.start, err)
			}

			return nil
		})
	}

	return extents, reads.Wait()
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
	dataStart, err := unix.Seek(int(r.file.Fd()), start, unix.SEEK_DATA)

	switch {
	case errors.Is(err, unix.ENXIO): // only a hole follows
		dataStart = end
	case err != nil: // the file system does not know of holes
		dataStart = start
	case dataStart < end:
		// A chunk with any data is read whole. If the hole reaches end, rounding would cut off a short last chunk.
		dataStart -= dataStart % ChunkSize
	}

	if dataStart > start {
		return Extent{Offset: start, Length: min(dataStart, end, start+MaxLength) - start}, nil
	}

	extents, err := r.read(span{start, min(end, start+MaxData)})

	return extents[0], err
}
