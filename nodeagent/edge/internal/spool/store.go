// Package spool buffers the bodies of requests and responses in memory and in unnamed files, so that
// a slow client does not occupy a pod, and a request can be sent again.
package spool

import (
	"errors"
	"fmt"
	"net/netip"
	"os"

	"golang.org/x/sync/semaphore"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// ErrFull means that a buffer cannot grow. It has lost no data.
var ErrFull = errors.New("no room to buffer the body")

// Config has the bounds of all buffers together.
type Config struct {
	// Memory is in bytes. The first 4 KiB of each buffer do not count.
	Memory int64
	// Disk is the number of bytes in files. With 0, there are none.
	Disk int64
	// Files is the number of open files.
	Files int
	// Dir is the directory in which the files are created.
	Dir string
	// ReadDisk measures the file system of Dir. The default is diskspace.Read.
	ReadDisk func(dir string) (diskspace.Usage, error)
}

// Store divides memory and disk among buffers. Memory goes to the first that ask, because the others
// can use files. The disk is divided into blocks, of which an Owner gets only a share.
type Store struct {
	dir       string
	readDisk  func(dir string) (diskspace.Usage, error)
	blockSize int64

	memory     *semaphore.Weighted
	clients    *limit.Shares[netip.Addr]
	namespaces *limit.Shares[string]
}

// Owner names who is charged for a buffer. A share is a percentage of the blocks that other namespaces, or other
// clients, do not use.
type Owner struct {
	Namespace      string
	NamespaceShare int
	Client         netip.Addr
	ClientShare    int
}

// NewStore returns an empty store.
func NewStore(config Config) *Store {
	if config.ReadDisk == nil {
		config.ReadDisk = diskspace.Read
	}

	// Each file takes at least one block, so the number of blocks also bounds the files.
	blocks := min(config.Disk/maxTail, int64(config.Files))

	return &Store{
		dir:        config.Dir,
		readDisk:   config.ReadDisk,
		blockSize:  config.Disk / max(blocks, 1),
		memory:     semaphore.NewWeighted(config.Memory),
		clients:    limit.NewShares[netip.Addr](int(blocks)),
		namespaces: limit.NewShares[string](int(blocks)),
	}
}

func (s *Store) acquireBlock(owner Owner) error {
	if !s.namespaces.Acquire(owner.Namespace, owner.NamespaceShare) {
		return errors.New("the namespace has used its share of the disk")
	}

	if !s.clients.Acquire(owner.Client, owner.ClientShare) {
		s.namespaces.Release(owner.Namespace)
		return errors.New("the client has used its share of the disk")
	}

	return nil
}

// file is the part of a buffer that is on disk. It is created by the first write.
type file struct {
	store *Store
	owner Owner

	handle *os.File
	size   int64
	blocks int64
}

// append writes all of data, or nothing. data must have at most maxTail bytes. No block is smaller than that, so one
// more block is always enough.
func (f *file) append(data []byte) error {
	if f.size+int64(len(data)) > f.blocks*f.store.blockSize {
		if err := f.store.acquireBlock(f.owner); err != nil {
			return err
		}

		f.blocks++
	}

	usage, err := f.store.readDisk(f.store.dir)
	if err != nil {
		return err
	}

	// Buffers must leave the reserve of the daemons free (decision 62).
	if usage.IsLow() {
		return errors.New("the disk of the node is nearly full")
	}

	if f.handle == nil {
		if f.handle, err = createUnnamed(f.store.dir); err != nil {
			return fmt.Errorf("create a file: %w", err)
		}
	}

	if _, err := f.handle.WriteAt(data, f.size); err != nil {
		return err
	}

	f.size += int64(len(data))

	return nil
}

// createUnnamed returns a file that ends with the process. Not all file systems have O_TMPFILE.
func createUnnamed(dir string) (*os.File, error) {
	f, err := os.CreateTemp(dir, "body")
	if err != nil {
		return nil, err
	}

	if err := os.Remove(f.Name()); err != nil {
		f.Close()
		return nil, err
	}

	return f, nil
}

// clear deletes the data, and releases its blocks.
func (f *file) clear() {
	if f.handle != nil {
		f.handle.Close()
	}

	for range f.blocks {
		f.store.clients.Release(f.owner.Client)
		f.store.namespaces.Release(f.owner.Namespace)
	}

	*f = file{store: f.store, owner: f.owner}
}
