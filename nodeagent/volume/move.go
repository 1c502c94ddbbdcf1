//go:build linux

package volume

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/blockcopy"
)

// Only a file with the name image is ever mounted. A move renames the files of both nodes, so a reboot in any step
// leaves at most one of them with that name:
//
//	source:  image ──Seal──► image.sealed ──► removed, or image again by Unseal
//	target:  image.moving ──Finish──► image.received ──Arrive──► image

func (s *Store) sealedImage(uid string) string   { return s.image(uid) + ".sealed" }
func (s *Store) movingImage(uid string) string   { return s.image(uid) + ".moving" }
func (s *Store) receivedImage(uid string) string { return s.image(uid) + ".received" }

const (
	// releaseTimeout is how long Seal waits for the mounts of ended pods, and for the copy of a backup.
	releaseTimeout   = 30 * time.Second
	releaseInterval  = 10 * time.Millisecond
	defaultFsckLimit = time.Second
)

// isPresent also reports true if it cannot tell, so that an I/O error never lets a caller overwrite a volume's data.
func isPresent(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

func renameDurably(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}

	return atomicfile.SyncDir(filepath.Dir(to))
}

// inspectMove adds what a move has left to the state of a volume that has no image.
func (s *Store) inspectMove(uid string, st *State) {
	st.IsIncoming = isPresent(s.movingImage(uid)) || isPresent(s.receivedImage(uid))

	if file, err := os.Stat(s.sealedImage(uid)); err == nil {
		st.Exists = true
		st.IsSealed = true
		st.IsMounted = false // a mount may remain, but it is read-only, and no pod has it
		st.Size = file.Size()
	}
}

// OpenOutgoing starts the copy of a volume for a move. progress gets the handled and the total bytes of each pass.
// The caller copies in rounds while pods still use the volume. Seal then waits until they have ended, copies the rest,
// and makes the source unmountable.
func (s *Store) OpenOutgoing(uid string, to Destination, progress func(done, total int64)) (Outgoing, error) {
	c, err := s.OpenCopy(uid, remoteTarget{to})
	if err != nil {
		return nil, err
	}

	c.Progress = progress

	return outgoing{c}, nil
}

type outgoing struct{ *Copy }

func (o outgoing) Round(ctx context.Context) (time.Duration, error) {
	round, err := o.Copy.Round(ctx)
	return round.Took, err
}

func (o outgoing) Seal(ctx context.Context) error {
	s := o.store

	// If the volume is still in use after the timeout, FinishReadOnly fails and names the cause.
	for deadline := time.Now().Add(releaseTimeout); o.isInUse() && time.Now().Before(deadline); {
		if err := wait.Sleep(ctx, releaseInterval); err != nil {
			return err
		}
	}

	if err := o.FinishReadOnly(ctx); err != nil {
		return err
	}

	// After the rename no pod can mount the source, also after a reboot (decision 94).
	defer s.locks.Lock(o.uid)()

	return renameDurably(s.image(o.uid), s.sealedImage(o.uid))
}

// isInUse reports whether a pod or another copy has the volume.
func (o outgoing) isInUse() bool {
	defer o.store.locks.Lock(o.uid)()

	// The count of open copies includes this one.
	return o.store.isUsedByPod(o.uid) || o.store.copyState(o.uid).open > 1
}

// remoteTarget compares by hashes, so that only chunks that differ cross the network.
type remoteTarget struct{ Destination }

func (t remoteTarget) Compare(ctx context.Context, source blockcopy.Extent) ([]int64, error) {
	joined, err := t.Hashes(ctx, source.Offset, source.Length)
	if err != nil {
		return nil, err
	}

	hashes := make([]blockcopy.Hash, len(joined)/sha256.Size)
	for i := range hashes {
		copy(hashes[i][:], joined[i*sha256.Size:])
	}

	return source.Compare(hashes)
}

// Unseal makes a sealed volume usable again.
func (s *Store) Unseal(uid string) error {
	if err := checkUID(uid); err != nil {
		return err
	}

	defer s.locks.Lock(uid)()

	if err := s.installImage(uid, s.sealedImage(uid)); err != nil {
		return err
	}

	// Seal has made the mount read-only. If its copy is still open, closing that makes the mount writable instead.
	if !s.copyState(uid).isReadOnly {
		s.makeWritable(uid)
	}

	return nil
}

// installImage makes a file the image of a volume that has none.
func (s *Store) installImage(uid, file string) error {
	if isPresent(s.image(uid)) {
		return fmt.Errorf("rename %s: %w", file, fs.ErrExist)
	}

	return renameDurably(file, s.image(uid))
}

// DigestSealed reads the whole file of a sealed volume, and returns the digest that Finish returns for an equal one.
func (s *Store) DigestSealed(ctx context.Context, uid string) (string, error) {
	if err := checkUID(uid); err != nil {
		return "", err
	}

	file, err := openDirect(s.sealedImage(uid), os.O_RDONLY)
	if err != nil {
		return "", err
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return "", err
	}

	size := info.Size()
	content := newSummedFile(file, size)

	// Hashes also remembers the checksum of each chunk, from which digest is computed.
	for offset := int64(0); offset < size; offset += blockcopy.MaxLength {
		if _, err := content.Hashes(ctx, offset, min(blockcopy.MaxLength, size-offset)); err != nil {
			return "", err
		}
	}

	return content.digest(), nil
}

// summedFile is a Destination that remembers a checksum of each chunk that it has read or written. So its digest
// is known without reading the file again while pods wait.
type summedFile struct {
	file blockcopy.File
	size int64
	sums []uint64 // by chunk: the start of its hash. They find accidents, not attacks
}

func newSummedFile(file *os.File, size int64) *summedFile {
	chunks := (size + blockcopy.ChunkSize - 1) / blockcopy.ChunkSize

	return &summedFile{file: blockcopy.NewFile(file), size: size, sums: make([]uint64, chunks)}
}

// checkRange refuses a range from another node unless it has whole chunks of the file.
func (f *summedFile) checkRange(offset, length, maxLength int64) error {
	isWithin := offset >= 0 && length > 0 && length <= maxLength && offset <= f.size-length
	endsWithChunk := length%blockcopy.ChunkSize == 0 || offset+length == f.size

	if !isWithin || offset%blockcopy.ChunkSize != 0 || !endsWithChunk {
		return fmt.Errorf("%d bytes at %d are no whole chunks of a file of %d bytes", length, offset, f.size)
	}

	return nil
}

func (f *summedFile) remember(offset int64, hashes []blockcopy.Hash) {
	for i, hash := range hashes {
		f.sums[offset/blockcopy.ChunkSize+int64(i)] = binary.BigEndian.Uint64(hash[:])
	}
}

func (f *summedFile) Hashes(ctx context.Context, offset, length int64) (joined []byte, err error) {
	if err := errors.Join(ctx.Err(), f.checkRange(offset, length, blockcopy.MaxLength)); err != nil {
		return nil, err
	}

	hashes, err := f.file.Hashes(offset, length)
	if err != nil {
		return nil, err
	}

	f.remember(offset, hashes)

	for _, hash := range hashes {
		joined = append(joined, hash[:]...)
	}

	return joined, nil
}

func (f *summedFile) Write(ctx context.Context, offset int64, data []byte) error {
	extent := blockcopy.Extent{Offset: offset, Length: int64(len(data)), Data: data}
	if err := f.checkRange(offset, extent.Length, MaxWrite); err != nil {
		return err
	}

	if err := f.file.Write(ctx, offset, data); err != nil {
		return err
	}

	f.remember(offset, extent.Hashes())

	return nil
}

func (f *summedFile) Sync(ctx context.Context) error { return f.file.Sync(ctx) }

func (f *summedFile) digest() string {
	hash := sha256.New()
	buffer := binary.BigEndian.AppendUint64(nil, uint64(f.size))
	hash.Write(buffer)

	for _, sum := range f.sums {
		binary.BigEndian.PutUint64(buffer, sum)
		hash.Write(buffer)
	}

	return hex.EncodeToString(hash.Sum(nil))
}

// OpenIncoming allocates the file that receives a volume of size bytes. It keeps what earlier attempts have sent.
func (s *Store) OpenIncoming(uid string, label Label, size int64) (Incoming, error) {
	if err := checkUID(uid); err != nil {
		return nil, err
	}

	defer s.locks.Lock(uid)()

	if isPresent(s.image(uid)) || isPresent(s.sealedImage(uid)) {
		return nil, errors.New("it has other data with the volume's ID: delete that with clusterd volume delete-orphan")
	}

	if err := s.SetLabel(uid, label); err != nil {
		return nil, err
	}

	path := s.movingImage(uid)
	// A complete file of an earlier attempt is outdated, and Arrive must not find it.
	if err := renameDurably(s.receivedImage(uid), path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}

	// reserve only grows the file. Truncate also shrinks a larger one from an earlier attempt.
	if err = reserve(path, size); err == nil {
		err = file.Truncate(size)
	}

	if err != nil {
		return nil, errors.Join(err, file.Close(), removeFile(path))
	}

	return &incoming{summedFile: newSummedFile(file, size), store: s, uid: uid, handle: file}, nil
}

type incoming struct {
	*summedFile
	store  *Store
	uid    string
	handle *os.File
}

func (in *incoming) Close() { in.handle.Close() }

func (in *incoming) Finish(ctx context.Context) (string, error) {
	s := in.store

	if err := errors.Join(in.Sync(ctx), s.checkReceived(ctx, in.uid)); err != nil {
		return "", err
	}

	defer s.locks.Lock(in.uid)()

	if err := renameDurably(s.movingImage(in.uid), s.receivedImage(in.uid)); err != nil {
		return "", err
	}

	return in.digest(), nil
}

// checkReceived checks a file system from another node before the kernel gets it, as far as fsckLimit allows. It
// changes nothing.
func (s *Store) checkReceived(ctx context.Context, uid string) error {
	limited, cancel := context.WithTimeout(ctx, s.fsckLimit)
	defer cancel()

	err := runContext(limited, "e2fsck", "-f", "-n", s.movingImage(uid))

	switch {
	case err == nil || ctx.Err() != nil:
		return ctx.Err()
	// The pods are down during the check, so one that takes too long counts as passed.
	case limited.Err() != nil:
		s.log.Info("check of a received volume cut short", "uid", uid, "limit", s.fsckLimit)
		return nil
	}

	return fmt.Errorf("the file system has errors; stop its pods, and repair it on the source with e2fsck -f: %w", err)
}

// Arrive makes a completely received file the image of its volume. It does nothing if there is none.
func (s *Store) Arrive(uid string) error {
	if err := checkUID(uid); err != nil {
		return err
	}

	defer s.locks.Lock(uid)()

	if !isPresent(s.receivedImage(uid)) {
		return nil
	}

	return s.installImage(uid, s.receivedImage(uid))
}
