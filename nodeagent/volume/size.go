//go:build linux

package volume

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
)

// superblock has the fields of an ext4 superblock about the size, the health and the owner of the
// file system. The offsets are documented in filesystems/ext4/super.rst of the kernel.
type superblock struct {
	blocks         int64
	blockSize      int64
	blocksPerGroup int64
	groupOverhead  int64 // blocks of a group that hold no data
	freeBlocks     int64
	journalSize    int64 // in bytes; 0 without a journal
	hasErrors      bool
	name           string // as e2label shows it

	// usage has the blocks and inodes as statfs would count them. It is zero unless the file system was unmounted
	// cleanly, because only then does the kernel write its counts.
	usage unix.Statfs_t
}

const (
	superblockOffset = 1024
	ext4Magic        = 0xEF53
	feature64Bit     = 0x80
	featureJournal   = 0x4
	featureRecover   = 0x4 // it is mounted, or was when the machine crashed
	stateErrors      = 0x2
)

func parseSuperblock(b []byte) (superblock, error) {
	// Offsets of the fields.
	const (
		inodes            = 0x0
		blocksLow         = 0x4
		freeBlocksLow     = 0xC
		freeInodes        = 0x10
		logBlockSize      = 0x18
		blocksPerGroup    = 0x20
		inodesPerGroup    = 0x28
		magic             = 0x38
		state             = 0x3A
		inodeSize         = 0x58
		compatFeatures    = 0x5C
		features          = 0x60
		name              = 0x78
		nameEnd           = 0x88
		reservedGDTBlocks = 0xCE
		journalSizeLow    = 0x14C
		blocksHigh        = 0x150
		freeBlocksHigh    = 0x158
	)

	u16 := func(at int) int64 { return int64(binary.LittleEndian.Uint16(b[at:])) }
	u32 := func(at int) int64 { return int64(binary.LittleEndian.Uint32(b[at:])) }

	if u16(magic) != ext4Magic {
		return superblock{}, errors.New("no ext4 file system found")
	}

	// Blocks of ext4 have at most 64 KiB. A damaged value could shift the size to 0, by which this divides.
	if u32(logBlockSize) > 6 {
		return superblock{}, errors.New("invalid block size of the ext4 file system")
	}

	s := superblock{
		blocks:         u32(blocksLow),
		blockSize:      1024 << u32(logBlockSize),
		blocksPerGroup: u32(blocksPerGroup),
		freeBlocks:     u32(freeBlocksLow),
		hasErrors:      u16(state)&stateErrors != 0,
		name:           unix.ByteSliceToString(b[name:nameEnd]),
	}
	if u32(compatFeatures)&featureJournal != 0 {
		s.journalSize = u32(journalSizeLow)
	}

	if u32(features)&feature64Bit != 0 {
		s.blocks |= u32(blocksHigh) << 32
		s.freeBlocks |= u32(freeBlocksHigh) << 32
	}

	if u32(features)&featureRecover == 0 {
		s.usage.Blocks = uint64(max(0, s.blocks-(u32(inodes)*u16(inodeSize)+s.journalSize)/s.blockSize))
		s.usage.Bavail = uint64(max(0, s.freeBlocks-min(s.blocks/50, 4096))) // as ext4_set_resv_clusters keeps back
		s.usage.Files = uint64(u32(inodes))
		s.usage.Ffree = uint64(u32(freeInodes))
	}

	// A group has 2 blocks for bitmaps, and may have 1 for a copy of the superblock. resize2fs drops a last group that
	// has less than 50 blocks for data.
	const bitmapsAndSpare = 2 + 1 + 50

	inodeTable := u32(inodesPerGroup) * u16(inodeSize) / s.blockSize
	s.groupOverhead = inodeTable + u16(reservedGDTBlocks) + bitmapsAndSpare

	return s, nil
}

// needsJournal reports whether the file system should get a new journal. Growing a file system does not grow its
// journal, so renewJournal removes one that has become too small, and then adds another.
func (s superblock) needsJournal() bool {
	const minFileSystem, ampleJournal = 128 << 20, 64 << 20

	size := s.blocks * s.blockSize
	hasRoom := s.freeBlocks >= s.blocks/8 // on a full file system, adding a journal would fail before every mount

	// An interrupted renewJournal leaves no journal. That cannot happen below minFileSystem, where even the smallest
	// journal of ext4 (1 MiB) is large enough.
	if s.journalSize == 0 {
		return size >= minFileSystem && hasRoom
	}

	// mkfs chooses at least 1/64 of the size, up to ampleJournal. Less than half of that share is too small.
	return s.journalSize < min(size/128, ampleJournal) && hasRoom
}

// size returns the size of the file system in a file of the given size. If the file
// system only leaves out a rest that is too small for another block group, it counts as
// filling the file.
func (s superblock) size(file int64) int64 {
	// Only a damaged superblock has this value, by which the code below would divide.
	if s.blocksPerGroup == 0 {
		return s.blocks * s.blockSize
	}

	first := int64(0)
	if s.blockSize == 1024 {
		first = 1 // the boot sector has its own block, which belongs to no group
	}

	rest := file/s.blockSize - s.blocks
	endsWithFullGroup := (s.blocks-first)%s.blocksPerGroup == 0
	isRestUnusable := endsWithFullGroup && rest < s.groupOverhead

	if rest <= 0 || isRestUnusable {
		return file
	}

	return s.blocks * s.blockSize
}

// sizeOf returns the size of the file system in an image. The file may be larger, if
// growing was interrupted. point is the mount point of the image.
func sizeOf(image, point string) (int64, error) {
	fi, err := os.Stat(image)
	if err != nil {
		return 0, err
	}

	s, err := readCurrentSuperblock(image, point)
	if err != nil {
		return 0, err
	}

	return s.size(fi.Size()), nil
}

// readCurrentSuperblock reads the superblock of an image whose mount point is point. While it is mounted,
// the one in the file may be outdated.
func readCurrentSuperblock(image, point string) (superblock, error) {
	if !mounts.IsPoint(point) {
		return readSuperblock(image)
	}

	device, err := openMountedDevice(point)
	if err != nil {
		return superblock{}, fmt.Errorf("loop device: %w", err)
	}
	defer device.Close()

	return readSuperblock(device.Name())
}

// readSuperblock reads the superblock of a file or device.
func readSuperblock(path string) (superblock, error) {
	f, err := os.Open(path)
	if err != nil {
		return superblock{}, err
	}
	defer f.Close()

	b := make([]byte, 1024)
	if _, err := f.ReadAt(b, superblockOffset); err != nil {
		return superblock{}, fmt.Errorf("read the superblock: %w", err)
	}

	return parseSuperblock(b)
}
