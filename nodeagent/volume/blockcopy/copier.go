//go:build linux

// Package blockcopy makes a second file equal to the image of a mounted file system at one point in time.
//
// Rounds copy what has changed while the file system is in use. A last round runs while it is frozen or
// read-only, and ends with an audit. Only after that is the target a copy. After any error, the next round
// compares everything.
//
// A tracker (package changes) marks each chunk of the image that is written. The first round primes the target: it
// compares everything, so that later rounds need to copy only the marked chunks. Two checks detect lost marks. The
// audit compares the tracker's count of written sectors with the kernel's, and a scrub compares the data itself.
//
// A sparse copy omits the chunks that the file system does not use. Omitting only the holes of the image would save
// little, because a database has soon written everywhere. The last round copies the omitted chunks that are in use by
// then, so the finished copy lacks only what was free while the file system was idle.
package blockcopy

import (
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/changes"
)

// Target is a file with the size of the source.
type Target interface {
	// Compare returns the offsets of the chunks that differ from those of the source, in ascending order.
	Compare(ctx context.Context, source Extent) ([]int64, error)
	// Write writes whole chunks, at most MaxData bytes. It must not keep data.
	Write(ctx context.Context, offset int64, data []byte) error
	// Sync makes all writes durable.
	Sync(ctx context.Context) error
}

// SparseTarget is a Target that takes space only for what was written.
type SparseTarget interface {
	Target
	// Discard frees the space of whole chunks. Their content is undefined afterwards.
	Discard(offset, length int64) error
}

// Source is a file system on a loop device.
type Source struct {
	Image   *os.File // of the device, with O_DIRECT if that has direct I/O; it must not grow during the copy
	Device  changes.Device
	Point   string           // mount point
	Tracker *changes.Tracker // without one, each round compares everything
}

// Fault is a failed check of a copy.
type Fault struct {
	// IsUnmarked is set if a scrub has found chunks that differed without a mark. Earlier copies in the same
	// target may then have been wrong.
	IsUnmarked bool
	Cause      error
}

func (f *Fault) Error() string { return "the copy failed its check: " + f.Cause.Error() }

// Round is the result of one pass.
type Round struct {
	Bytes int64 // written to the target
	Took  time.Duration
}

// Copier copies one source to one target. It is not safe for concurrent use.
type Copier struct {
	// Progress is called with the bytes that the current pass has handled, and those that it has to. It may be nil.
	Progress func(done, total int64)

	source Source
	image  reader
	size   int64
	target Target

	sparse  SparseTarget // the target, if free chunks are omitted
	omitted ChunkSet     // free chunks that the target lacks, whether or not they have a mark

	isPrimed  bool           // the target lacks only the chunks that are marked, unsettled or omitted
	unsettled []int64        // chunks that were read while a write to them may have been in flight
	suspects  map[int64]bool // chunks that differed in a scrub, and have had no mark since
	written   int64          // bytes
}

// New returns a Copier. With isPrimed, the target lacks only the chunks that the tracker has marked.
func New(source Source, target Target, isPrimed bool) (*Copier, error) {
	info, err := source.Image.Stat()
	if err != nil {
		return nil, err
	}

	return &Copier{
		source:   source,
		image:    newReader(source.Image),
		size:     info.Size(),
		target:   target,
		isPrimed: isPrimed,
		suspects: map[int64]bool{},
	}, nil
}

// NewSparse returns a Copier that omits free chunks. If the target is still primed by the previous copy, pass the
// result of its Omitted. That bitmap has a length even if no chunk is free. Otherwise pass nil, and the first round
// compares everything.
func NewSparse(source Source, target SparseTarget, omitted ChunkSet) (*Copier, error) {
	c, err := New(source, target, len(omitted) > 0)
	if err != nil {
		return nil, err
	}

	c.sparse = target
	c.omitted = omitted

	return c, nil
}

// Omitted returns the free chunks that the target lacks.
func (c *Copier) Omitted() ChunkSet { return c.omitted }

// Size returns the size of the source in bytes.
func (c *Copier) Size() int64 { return c.size }

// IsTracked reports whether rounds copy only what has changed. Otherwise the last one compares everything.
func (c *Copier) IsTracked() bool { return c.source.Tracker != nil }

// Round copies what has changed while the file system is in use, and syncs the target.
func (c *Copier) Round(ctx context.Context) (round Round, err error) {
	defer c.voidOnError(&err)

	startedAt := time.Now()
	before := c.written

	if err := c.flush(); err != nil {
		return round, err
	}

	free := c.readFree()
	reused := c.omitted.without(free) // in use again; computed before omit replaces c.omitted

	if err := c.omit(free); err != nil {
		return round, err
	}

	if !c.isPrimed || !c.IsTracked() {
		err = c.prime(ctx)
	} else {
		err = c.copyMarked(ctx, reused)
	}

	if err == nil {
		err = c.target.Sync(ctx)
	}

	round.Bytes = c.written - before
	round.Took = time.Since(startedAt)

	return round, err
}

// Scrub compares everything while the file system is in use. A chunk that differs may just have been written, so it
// is only a suspect. The last round returns a Fault if a suspect has still had no mark.
func (c *Copier) Scrub(ctx context.Context) (err error) {
	defer c.voidOnError(&err)

	if !c.isPrimed || !c.IsTracked() {
		return c.prime(ctx)
	}

	return c.compareAll(ctx, func(offset int64) { c.suspects[offset] = true })
}

// HasSuspects reports whether chunks have differed in a scrub, and have had no mark so far.
func (c *Copier) HasSuspects() bool { return len(c.suspects) > 0 }

// FinishFrozen runs the last round while the file system is frozen, for at most limit. It returns how long writes
// had to wait. The errors include ErrFreezeLimit and *Fault.
func (c *Copier) FinishFrozen(ctx context.Context, limit time.Duration) (frozen time.Duration, err error) {
	defer c.voidOnError(&err)

	// The freeze flushes, too, but writers would have to wait for all of that.
	if err := c.flush(); err != nil {
		return 0, err
	}

	if frozen, err = runFrozen(ctx, c.source.Point, limit, c.copyIdle); err != nil {
		return frozen, err
	}

	return frozen, c.target.Sync(ctx)
}

// FinishIdle runs the last round for a file system that nothing can write to. The errors include *Fault.
func (c *Copier) FinishIdle(ctx context.Context) (err error) {
	defer c.voidOnError(&err)

	if err := c.copyIdle(ctx); err != nil {
		return err
	}

	return c.target.Sync(ctx)
}

// voidOnError forgets what is known of the target, if a step has failed.
func (c *Copier) voidOnError(err *error) {
	if *err != nil {
		c.isPrimed = false
	}
}

// flush writes the cached changes of the file system to its image.
func (c *Copier) flush() error {
	if err := control(c.source.Point, unix.Syncfs); err != nil {
		return fmt.Errorf("flush the file system: %w", err)
	}

	return nil
}

// readFree returns the chunks that the target does not need now.
func (c *Copier) readFree() ChunkSet {
	if c.sparse == nil {
		return nil
	}

	return readFreeChunks(c.source.Point, c.size)
}

// omit replaces the omitted chunks, and frees the space of the new ones.
func (c *Copier) omit(free ChunkSet) error {
	for s := range free.without(c.omitted).spans() {
		if err := c.sparse.Discard(s.start, s.end-s.start); err != nil {
			return err
		}
	}

	c.omitted = free

	return nil
}

// prime resets the tracker, and compares everything.
func (c *Copier) prime(ctx context.Context) error {
	c.unsettled = nil
	clear(c.suspects)

	if c.IsTracked() {
		// The freeze makes the device idle. A write in flight would falsify the count that the audit relies on.
		reset := func(context.Context) error { return c.source.Tracker.Reset() }
		if _, err := runFrozen(ctx, c.source.Point, DefaultFreezeLimit, reset); err != nil {
			return err
		}
	}

	c.isPrimed = true

	return c.compareAll(ctx, func(int64) {})
}

// copyIdle copies the rest, and checks that nothing was missed.
func (c *Copier) copyIdle(ctx context.Context) error {
	before, err := c.source.Device.CountWritten()
	if err != nil {
		return err
	}

	// Chunks that have just become free stay until the next copy, because writes would wait for their discard.
	reused := c.omitted.without(c.readFree())
	c.omitted = c.omitted.without(reused)

	if c.isPrimed && c.IsTracked() {
		err = c.copyAudited(ctx, reused)
	} else {
		err = c.compareAll(ctx, func(int64) {})
	}

	if err != nil {
		return err
	}

	after, err := c.source.Device.CountWritten()
	if err == nil && after != before {
		return &Fault{Cause: fmt.Errorf("%d sectors were written during the last round", after-before)}
	}

	return err
}

// copyAudited copies the marked chunks of an idle device, if the marks are complete.
func (c *Copier) copyAudited(ctx context.Context, reused ChunkSet) error {
	if err := c.source.Tracker.Audit(); err != nil {
		return &Fault{Cause: err}
	}

	if err := c.copyMarked(ctx, reused); err != nil {
		return err
	}

	// copyMarked has removed each suspect that a mark explains. The tracker has missed the changes of the others.
	if len(c.suspects) > 0 {
		return &Fault{IsUnmarked: true, Cause: fmt.Errorf("%d chunks differed without a mark", len(c.suspects))}
	}

	return nil
}

// copyMarked copies the chunks that are marked, unsettled or reused. A reused chunk was omitted, and may have no
// mark: an earlier round has cleared the mark, or fallocate has allocated the chunk without a write.
// It clears the marks, and removes these chunks from the suspects.
func (c *Copier) copyMarked(ctx context.Context, reused ChunkSet) error {
	offsets := append(c.source.Tracker.Take(), c.unsettled...)

	for s := range reused.spans() {
		for offset := s.start; offset < s.end; offset += ChunkSize {
			offsets = append(offsets, offset)
		}
	}

	slices.Sort(offsets)
	offsets = slices.Compact(offsets)

	c.unsettled = nil

	// A mark is set before its write completes, so Settle waits until no write is in flight. If it gives up, a chunk
	// may change after it was read, without a second mark. The next round then copies these chunks again.
	if !c.source.Tracker.Settle() {
		c.unsettled = offsets
	}

	for _, offset := range offsets {
		delete(c.suspects, offset)
	}

	// The clone protects c.unsettled, which may be the same slice.
	offsets = slices.DeleteFunc(slices.Clone(offsets), c.omitted.has)

	var done int64

	for batch := range slices.Chunk(offsets, MaxData/ChunkSize) {
		extents, err := c.image.read(joinChunks(batch, c.size)...)
		if err != nil {
			return err
		}

		for _, e := range extents {
			if err := c.write(ctx, e.Offset, e.Data); err != nil {
				return err
			}

			done += e.Length
			c.reportProgress(done, int64(len(offsets))*ChunkSize)
		}
	}

	return nil
}

// compareAll copies the chunks that differ, and calls found for each of them.
func (c *Copier) compareAll(ctx context.Context, found func(offset int64)) error {
	compare := func(e Extent) error {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}

		differing, err := c.target.Compare(ctx, e)
		if err != nil {
			return err
		}

		differing = slices.DeleteFunc(differing, c.omitted.has)
		for _, offset := range differing {
			found(offset)
		}

		c.reportProgress(e.Offset+e.Length, c.size)

		for batch := range slices.Chunk(differing, MaxData/ChunkSize) {
			for _, s := range joinChunks(batch, c.size) {
				if err := c.write(ctx, s.start, e.slice(s)); err != nil {
					return err
				}
			}
		}

		return nil
	}

	// Compare the parts between the large omitted spans. Small ones are read along, and compare ignores their chunks.
	var start int64

	for gap := range c.omitted.spans() {
		if gap.end-gap.start < MaxData { // one large read is faster than many small ones
			continue
		}

		if err := c.image.walk(start, gap.start, compare); err != nil {
			return err
		}

		start = gap.end
	}

	return c.image.walk(start, c.size, compare)
}

func (c *Copier) write(ctx context.Context, offset int64, data []byte) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}

	c.written += int64(len(data))

	return c.target.Write(ctx, offset, data)
}

func (c *Copier) reportProgress(done, total int64) {
	if c.Progress != nil {
		c.Progress(done, total)
	}
}
