package logfile

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
)

// Writer appends to a log. Each stream may have its own goroutine.
type Writer struct {
	path    string
	maxSize int64
	keep    int

	mu      sync.Mutex
	file    *os.File // nil after Close or a failed rotation; the next write opens it again
	size    int64
	lost    int   // records dropped since the last successful write
	lostErr error // of the last dropped record

	unfinished map[string]bool // set of the streams whose last record is partial

	isDiskLow func() bool

	rate      rate
	backlog   float64 // bytes written above the rate, at backlogAt
	backlogAt time.Time
}

// rate limits how much a program may log, in bytes of the file.
type rate struct{ burst, perSecond float64 }

// defaultRate is far more than a useful log needs. Copying the log does not count against
// the container's limits. Without a rate limit, a program that logs endlessly would take
// a CPU and the disk from other containers.
var defaultRate = rate{burst: 64 << 20, perSecond: 8 << 20}

// Open opens the log at path for appending and creates its directory.
func Open(path string) (*Writer, error) { return open(path, MaxSize, Keep) }

func open(path string, maxSize int64, keep int) (*Writer, error) {
	w := &Writer{
		path:       path,
		maxSize:    maxSize,
		keep:       keep,
		unfinished: map[string]bool{},
		isDiskLow:  func() bool { return isDiskLow(filepath.Dir(path)) },
		rate:       defaultRate,
		backlogAt:  time.Now(),
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, fmt.Errorf("create the directory of a log: %w", err)
	}

	return w, w.reopen()
}

func (w *Writer) reopen() error {
	f, err := os.OpenFile(w.path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o640)
	if err != nil {
		return err
	}

	fi, err := f.Stat()
	if err != nil {
		return errors.Join(err, f.Close())
	}

	w.file = f
	w.size = fi.Size()

	return nil
}

// Print writes one line.
func (w *Writer) Print(stream, text string) {
	w.write(stream, appendRecord(nil, time.Now(), stream, tagFull, []byte(text)), 1, tagFull)
}

// Copy writes the lines of r until it ends.
func (w *Writer) Copy(stream string, r io.Reader) error {
	in := bufio.NewReaderSize(r, MaxLine)

	var batch []byte
	var records int

	for {
		text, err := in.ReadSlice('\n')

		tag := tagFull
		if errors.Is(err, bufio.ErrBufferFull) {
			tag = tagPartial
		}

		if n := len(text); n > 0 {
			if text[n-1] == '\n' {
				text = text[:n-1]
			}

			batch = appendRecord(batch, time.Now(), stream, tag, text)
			records++
		}

		ended := err != nil && tag != tagPartial

		// All lines that are already buffered are written at once, and none is delayed, also if an unfinished one
		// follows. Each record adds a timestamp, so the size limit keeps many short lines from making a huge batch.
		rest, _ := in.Peek(in.Buffered())
		isBatchComplete := ended || bytes.IndexByte(rest, '\n') < 0 || len(batch) > 4*MaxLine

		if len(batch) > 0 && isBatchComplete {
			w.write(stream, batch, records, tag)
			time.Sleep(w.throttle(len(batch)))
			batch = batch[:0]
			records = 0
		}

		if errors.Is(err, io.EOF) {
			return nil
		}

		if ended {
			return err
		}
	}
}

// throttle counts n written bytes and returns how long the program must wait before it
// may log more.
func (w *Writer) throttle(n int) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()

	now := time.Now()
	w.backlog = max(0, w.backlog-w.rate.perSecond*now.Sub(w.backlogAt).Seconds()) + float64(n)
	w.backlogAt = now
	over := max(0, w.backlog-w.rate.burst)

	return time.Duration(over / w.rate.perSecond * float64(time.Second))
}

// write appends records of a stream, or counts them as lost. last is the tag of the last one.
func (w *Writer) write(stream string, b []byte, records int, last recordTag) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if err := w.tryWrite(b); err != nil {
		w.lost += records
		w.lostErr = err
	}

	if last == tagPartial {
		w.unfinished[stream] = true
	} else {
		delete(w.unfinished, stream)
	}
}

// lowDiskSize is the size at which a file is rotated while the disk has only the reserve of the daemons left. Each
// rotation drops the oldest file, so the log shrinks instead of using up that reserve.
const lowDiskSize = 256 << 10

func isDiskLow(dir string) bool {
	disk, err := diskspace.Read(dir)
	return err == nil && disk.IsLow()
}

// shouldRotate reports whether n more bytes belong in a new file. Log collectors cannot join
// the parts of a line from two files, so a file may grow by a fifth until its lines have ended.
func (w *Writer) shouldRotate(n int) bool {
	// The disk is checked once for each lowDiskSize bytes, which spares most writes a system call.
	startsNextStep := (w.size+int64(n))/lowDiskSize > w.size/lowDiskSize
	if startsNextStep && w.isDiskLow() {
		return true
	}

	limit := w.maxSize
	if len(w.unfinished) > 0 {
		limit += w.maxSize / 5
	}

	// Rotating an empty file would make no more room, and would drop the oldest file.
	return w.size > 0 && w.size+int64(n) > limit
}

func (w *Writer) tryWrite(b []byte) error {
	if w.file == nil {
		if err := w.reopen(); err != nil {
			return err
		}
	}

	if w.shouldRotate(len(b)) {
		if err := w.rotate(); err != nil {
			return err
		}
	}

	if w.lost > 0 {
		note := fmt.Sprintf("clusterd: %d lines before this one were lost: %v", w.lost, w.lostErr)
		if err := w.put(appendRecord(nil, time.Now(), Stderr, tagFull, []byte(note))); err != nil {
			return err
		}

		w.lost = 0
		w.lostErr = nil
	}

	return w.put(b)
}

// put writes complete records or nothing. If the disk is full, it removes a partial
// record.
func (w *Writer) put(b []byte) error {
	n, err := w.file.Write(b)
	if err != nil {
		if n > 0 {
			err = errors.Join(err, w.file.Truncate(w.size))
		}

		return err
	}

	w.size += int64(n)

	return nil
}

func (w *Writer) rotate() error {
	err := w.file.Close()
	w.file = nil

	if err != nil {
		return err
	}

	for n := w.keep - 1; n > 0; n-- {
		err := os.Rename(rotatedPath(w.path, n-1), rotatedPath(w.path, n))
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}

	return w.reopen()
}

// Close closes the file.
func (w *Writer) Close() error {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.file == nil {
		return nil
	}

	err := w.file.Close()
	w.file = nil

	return err
}
