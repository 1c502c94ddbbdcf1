package logfile

import (
	"bytes"
	"context"
	"errors"
	"io"
	"iter"
	"os"
	"slices"
	"time"
)

// pollInterval is how long new records may be invisible to a follower. Polling costs one
// read. inotify would need an instance per follower, and their number is limited.
const pollInterval = 100 * time.Millisecond

// Query selects the records to read.
type Query struct {
	Tail   int             // number of existing lines, each with all its records; 0: all; -1: none
	Since  time.Time       // no earlier records
	Until  time.Time       // no later records, and Tail counts back from it; zero: no limit
	Follow bool            // wait for new records until ctx ends
	Done   <-chan struct{} // when closed, Follow stops at the current end of the log
	OnWait func()          // called when Follow has read all records, before it waits for new ones; may be nil

	// IsSelected reports whether ReadLines yields a line, and whether it counts for Tail. Nil selects all.
	IsSelected func(Line) bool
}

func (q Query) isTooLate(at time.Time) bool { return !q.Until.IsZero() && at.After(q.Until) }

// gapNote is the text of the record that Read inserts where records are missing because the program logs faster than
// the reader reads.
const gapNote = "clusterd: lines before this one are missing: the log was rotated before they were read"

// Read yields the records of the log at path, oldest first, including rotated files. A
// log that does not exist yet has no records. A record with gapNote marks where rotation
// has deleted files that were not read yet. Damaged records are left out.
func Read(ctx context.Context, path string, q Query) iter.Seq2[Line, error] {
	return func(yield func(Line, error) bool) {
		r := &reader{path: path}
		defer r.close()

		if err := r.seek(q); err != nil {
			yield(Line{}, err)
			return
		}

		for {
			// Checked before reading, so that everything written before Done was closed is read.
			isLastPass := !q.Follow || isClosed(q.Done)

			if wantsMore := r.yieldAvailable(q, yield); !wantsMore || isLastPass {
				return
			}

			if q.OnWait != nil {
				q.OnWait()
			}

			select {
			case <-ctx.Done():
				return
			case <-q.Done:
			case <-time.After(pollInterval):
			}
		}
	}
}

// yieldAvailable yields the records up to the current end of the log. It returns false after an error,
// and if yield does.
func (r *reader) yieldAvailable(q Query, yield func(Line, error) bool) bool {
	for {
		record, err := r.next()
		if errors.Is(err, io.EOF) {
			return true
		}

		if err != nil {
			yield(Line{}, err)
			return false
		}

		line, err := Parse(record)
		if err != nil { // a power failure can leave a damaged record, and the log continues after it
			continue
		}

		if q.isTooLate(line.At) { // no reason to stop, because the clock may have been set back
			continue
		}

		// seek has counted the records to skip without those after q.Until, so that filter must come first.
		if r.skip[line.Stream] > 0 {
			r.skip[line.Stream]--
			continue
		}

		if line.At.Before(q.Since) {
			continue
		}

		if r.missed {
			r.missed = false

			if !yield(Line{At: line.At, Stream: Stderr, Text: gapNote}, nil) {
				return false
			}
		}

		if !yield(line, nil) {
			return false
		}
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// reader reads the files of a log from the oldest to the newest.
type reader struct {
	path   string
	file   *os.File
	buf    []byte // data that was read
	at     int    // offset of the next record in buf
	missed bool   // files between the previous and the current one may have been deleted

	skip map[string]int // by stream: number of the next records that are not part of the tail
}

// next returns the next record, or io.EOF if there is none yet. The record is valid until
// the next call.
func (r *reader) next() ([]byte, error) {
	for {
		if n := bytes.IndexByte(r.buf[r.at:], '\n'); n >= 0 {
			record := r.buf[r.at : r.at+n]
			r.at += n + 1

			return record, nil
		}

		more, err := r.fill()
		if err != nil {
			return nil, err
		}

		if more {
			continue
		}

		more, err = r.openNext()
		if err != nil {
			return nil, err
		}

		if !more {
			return nil, io.EOF
		}
	}
}

// fill reads from the current file, and reports whether it had more data.
func (r *reader) fill() (hasMore bool, err error) {
	if r.file == nil {
		return false, nil
	}

	r.buf = r.buf[:copy(r.buf, r.buf[r.at:])]
	r.at = 0

	have := len(r.buf)
	r.buf = append(r.buf, make([]byte, 4*MaxLine)...)
	n, err := r.file.Read(r.buf[have:])
	r.buf = r.buf[:have+n]

	if err != nil && !errors.Is(err, io.EOF) {
		return false, err
	}

	return n > 0, nil
}

// openNext opens the file after the current one. It opens the oldest file at the
// beginning, and if the current one was deleted by rotation. It reports whether there is more to
// read: in the next file, or in the current one, which stays open if it has grown.
func (r *reader) openNext() (hasMore bool, err error) {
	files, err := r.openFiles()
	if err != nil {
		return false, err
	}

	defer func() { closeAll(files) }()

	next := 0
	deleted := r.file != nil // the current file

	if r.file != nil {
		current, err := r.file.Stat()
		if err != nil {
			return false, err
		}

		for i, file := range files {
			if info, err := file.Stat(); err == nil && os.SameFile(current, info) {
				next = i + 1
				deleted = false
			}
		}

		// Records may have been written between the last read and the rotation.
		if more, err := r.fill(); err != nil || more {
			return more, err
		}
	}

	if next >= len(files) {
		return false, nil
	}

	r.use(files[next])
	r.missed = r.missed || deleted
	files[next] = nil // keeps the deferred closeAll from closing it

	return true, nil
}

func (r *reader) use(file *os.File) {
	r.close()
	r.file = file
	r.buf = r.buf[:0]
	r.at = 0
}

func (r *reader) close() {
	if r.file != nil {
		r.file.Close()
	}
}

// openFiles opens the files of the log and returns them oldest first. It opens the newest
// one first, because rotation renames files in the same direction: a file may be opened
// twice, but none is missed.
func (r *reader) openFiles() ([]*os.File, error) {
	var files []*os.File
	var last os.FileInfo
	for n := range Keep {
		file, err := os.Open(rotatedPath(r.path, n))
		if errors.Is(err, os.ErrNotExist) {
			continue
		}

		var info os.FileInfo
		if err == nil {
			info, err = file.Stat()
		}

		if err != nil {
			closeAll(append(files, file))
			return nil, err
		}

		if last != nil && os.SameFile(last, info) {
			file.Close()
			continue
		}

		files = append(files, file)
		last = info
	}

	slices.Reverse(files)

	return files, nil
}

// closeAll closes files and skips nil.
func closeAll(files []*os.File) {
	for _, file := range files {
		if file != nil {
			file.Close()
		}
	}
}
