//go:build linux

package blockcopy

import (
	"iter"
	"math"
	"unsafe"

	"golang.org/x/sys/unix"
)

// ChunkSet has a bit for each chunk of a file, which takes 8 MiB for a TiB. The zero value is empty.
type ChunkSet []byte

// has reports whether the chunk at an offset is in the set.
func (s ChunkSet) has(offset int64) bool {
	i := offset / ChunkSize
	return i/8 < int64(len(s)) && s[i/8]&(1<<(i%8)) != 0
}

// addWithin adds the chunks that lie completely between two offsets.
func (s ChunkSet) addWithin(start, end int64) {
	last := min(end/ChunkSize, int64(len(s))*8)

	for i := (start + ChunkSize - 1) / ChunkSize; i < last; i++ {
		// Whole bytes are set at once, because this also runs while the file system is frozen.
		if i%8 == 0 && i+8 <= last {
			s[i/8] = math.MaxUint8
			i += 7
		} else {
			s[i/8] |= 1 << (i % 8)
		}
	}
}

// without returns the chunks that are not in other.
func (s ChunkSet) without(other ChunkSet) ChunkSet {
	rest := append(ChunkSet(nil), s...)
	for i := range min(len(s), len(other)) {
		rest[i] &^= other[i]
	}

	return rest
}

// spans yields the ranges of adjacent chunks, in order.
func (s ChunkSet) spans() iter.Seq[span] {
	return func(yield func(span) bool) {
		for i := int64(0); i < int64(len(s))*8; i++ {
			// This shortcut skips the rest of a byte without chunks.
			if s[i/8] == 0 {
				i |= 7
				continue
			}

			first := i
			for s.has(i * ChunkSize) {
				i++
			}

			if i > first && !yield(span{first * ChunkSize, i * ChunkSize}) {
				return
			}
		}
	}
}

// fsmapRecord and fsmapQuery are struct fsmap and struct fsmap_head of ioctl_getfsmap(2).
type fsmapRecord struct {
	device, flags                   uint32
	physical, owner, offset, length uint64
	_                               [3]uint64
}

type fsmapQuery struct {
	_              [2]uint32
	count, entries uint32
	_              [6]uint64
	low, high      fsmapRecord
	records        [4096]fsmapRecord
}

// readFreeChunks returns the chunks of which the file system at point uses no block. What the kernel does not call
// free counts as used, also after an error: a file system with a damaged bitmap needs its backup most.
func readFreeChunks(point string, size int64) ChunkSet {
	const (
		getMapIoctl      = 0xC0C0583B // FS_IOC_GETFSMAP
		flagSpecialOwner = 0x10
		flagLast         = 0x20
		ownerFree        = 1
	)

	free := make(ChunkSet, size/ChunkSize/8+1)

	query := new(fsmapQuery)
	query.count = uint32(len(query.records))
	query.high = fsmapRecord{
		device:   math.MaxUint32,
		flags:    math.MaxUint32,
		physical: math.MaxUint64,
		owner:    math.MaxUint64,
		offset:   math.MaxUint64,
	}

	_ = control(point, func(fd int) error {
		for query.low.flags&flagLast == 0 {
			_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), getMapIoctl, uintptr(unsafe.Pointer(query)))
			// An answer without progress would repeat forever.
			if errno != 0 || query.entries == 0 || query.records[query.entries-1] == query.low {
				break
			}

			for _, r := range query.records[:query.entries] {
				if r.flags&flagSpecialOwner != 0 && r.owner == ownerFree {
					free.addWithin(int64(r.physical), min(size, int64(r.physical+r.length)))
				}

				query.low = r
			}
		}

		return nil
	})

	return free
}
