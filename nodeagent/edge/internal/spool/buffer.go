package spool

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
)

// The memory of a buffer doubles from firstTail to maxTail as data arrives. A client that only
// announces a large body takes nothing from the store.
const (
	firstTail = 4 << 10
	maxTail   = 256 << 10
)

var (
	errClosed   = errors.New("the buffer is closed")
	errReplaced = errors.New("another reader has taken over the body")
	errConsumed = errors.New("the body was too large to be sent again")
)

// Buffer holds what was read from a source. Its readers get that first, and then the rest of the
// source. All methods can be called concurrently.
// The source is an HTTP body, which a retry reads again. The newest bytes are in memory (the tail), and older ones in a
// file. Memory and disk come from the Store, which is the budget that all buffers share.
type Buffer struct {
	source    io.Reader
	firstSize int64 // of tail

	mu        sync.Mutex
	readEnded sync.Cond
	isReading bool  // a goroutine reads the source, without holding mu
	err       error // with which the source has ended, or errClosed

	// The source has given the bytes that are dropped, then those in file, and then those in tail.
	dropped  int64
	file     file
	tail     []byte
	reserved int64 // memory acquired from the store for tail; its first firstSize bytes are not counted

	recordUntil int64   // see Record
	isConsumed  bool    // data was dropped, so the body cannot be read from its start again
	newest      *reader // the only reader that may read from the source
	holders     int     // calls of Close that remain until the data is freed
}

// NewBuffer returns an empty buffer for a source with the given length, or -1. Callers must close it.
func (s *Store) NewBuffer(source io.Reader, length int64, owner Owner) *Buffer {
	b := &Buffer{source: source, firstSize: firstTail, file: file{store: s, owner: owner}, holders: 1}
	b.readEnded.L = &b.mu

	if 0 <= length && length < firstTail {
		b.firstSize = length + 1 // leaves room for the read that finds the end
	}

	return b
}

// Fill reads the source until it ends, or has given more than limit bytes. It returns ErrFull, the
// error of the source, or that of ctx, which does not interrupt a read.
func (b *Buffer) Fill(ctx context.Context, limit int64) error {
	b.mu.Lock()
	defer b.mu.Unlock()

	for b.err == nil && b.size() <= limit {
		if b.isReading {
			b.readEnded.Wait()
			continue
		}

		if err := ctx.Err(); err != nil {
			return err
		}

		if err := b.extend(); err != nil {
			return err
		}
	}

	if errors.Is(b.err, io.EOF) {
		return nil
	}

	return b.err
}

// Size returns how many bytes the source has given, and whether the buffer has all of it.
func (b *Buffer) Size() (size int64, isComplete bool) {
	b.mu.Lock()
	defer b.mu.Unlock()

	return b.size(), b.isComplete()
}

// Record makes readers keep what they read, so that Open works again, until the source has given limit
// bytes or there is no room.
func (b *Buffer) Record(limit int64) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.recordUntil = limit
}

// Open returns a reader from the first byte, or an error if that is gone. Earlier readers can still read buffered data,
// but fail when they need more from the source. Closing a reader does nothing.
func (b *Buffer) Open() (io.ReadCloser, error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.isConsumed {
		return nil, errConsumed
	}

	// net/http knows this type, and sends it in one packet with the headers.
	if b.isComplete() && b.file.size == 0 {
		return io.NopCloser(bytes.NewReader(b.tail)), nil
	}

	b.newest = &reader{buffer: b}

	return b.newest, nil
}

// Hold keeps the buffer open for one more call of Close.
func (b *Buffer) Hold() {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.holders++
}

// Close returns memory and disk to the store. It neither closes the source, nor waits for a read of it.
func (b *Buffer) Close() {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.holders--
	if b.holders == 0 {
		b.err = errClosed
		b.drop()
		b.readEnded.Broadcast()
	}
}

func (b *Buffer) size() int64 { return b.dropped + b.file.size + int64(len(b.tail)) }

func (b *Buffer) isComplete() bool { return errors.Is(b.err, io.EOF) && !b.isConsumed }

// drop frees all data.
func (b *Buffer) drop() {
	b.isConsumed = true
	b.dropped = b.size()
	b.file.clear()
	b.tail = nil

	if b.reserved > 0 {
		b.file.store.memory.Release(b.reserved)
		b.reserved = 0
	}
}

// extend adds the result of one read of the source, or returns ErrFull.
func (b *Buffer) extend() error {
	if err := b.makeRoom(); err != nil {
		return fmt.Errorf("%w: %w", ErrFull, err)
	}

	n := b.readSource(b.tail[len(b.tail):cap(b.tail)])
	b.tail = b.tail[:len(b.tail)+n]

	return nil
}

// makeRoom enlarges a full tail, or else moves its data to the file.
func (b *Buffer) makeRoom() error {
	size := int64(cap(b.tail))

	switch {
	case size == 0:
		b.tail = make([]byte, 0, b.firstSize)
	case len(b.tail) < cap(b.tail):
	case 2*size <= maxTail && b.file.store.memory.TryAcquire(size):
		b.reserved += size
		b.tail = append(make([]byte, 0, 2*size), b.tail...)
	default:
		if err := b.file.append(b.tail); err != nil {
			return err
		}

		b.tail = b.tail[:0]
	}

	return nil
}

// readSource reads once, and unlocks the buffer meanwhile. It returns 0 if the buffer was closed.
func (b *Buffer) readSource(p []byte) int {
	b.isReading = true
	b.mu.Unlock()

	n, err := b.source.Read(p)

	b.mu.Lock()
	b.isReading = false
	b.readEnded.Broadcast()

	if b.err != nil { // only Close can have set it during the read
		return 0
	}

	b.err = err

	return n
}

// reader reads a buffer from its first byte.
type reader struct {
	buffer *Buffer
	offset int64
}

func (r *reader) Read(p []byte) (int, error) {
	r.buffer.mu.Lock()
	defer r.buffer.mu.Unlock()

	n, err := r.readNext(p)
	r.offset += int64(n)

	return n, err
}

func (r *reader) readNext(p []byte) (int, error) {
	for b := r.buffer; ; {
		switch {
		case r.offset < b.dropped:
			// The next bytes of this reader are gone: a newer reader has read on without recording, or Close has freed
			// them.
			return 0, errReplaced
		case r.offset < b.size():
			return b.readAt(p, r.offset-b.dropped)
		case b.err != nil:
			return 0, b.err
		case r != b.newest:
			// The reader of an earlier attempt must not take bytes from the source that the retry needs.
			return 0, errReplaced
		case b.isReading:
			b.readEnded.Wait()
		case b.size() >= b.recordUntil:
			return b.readThrough(p)
		default:
			if err := b.extend(); err != nil {
				// Without room the body is still sent, but cannot be sent again.
				b.recordUntil = 0
			}
		}
	}
}

func (*reader) Close() error { return nil }

// readAt copies data from an offset in the file, or in the tail after it.
func (b *Buffer) readAt(p []byte, offset int64) (int, error) {
	inFile := b.file.size - offset
	if inFile <= 0 {
		return copy(p, b.tail[-inFile:]), nil
	}

	return b.file.handle.ReadAt(p[:min(int64(len(p)), inFile)], offset)
}

// readThrough reads the source without recording it. What was recorded is then of no use.
func (b *Buffer) readThrough(p []byte) (int, error) {
	b.drop()

	n := b.readSource(p)
	b.dropped += int64(n)

	return n, b.err
}
