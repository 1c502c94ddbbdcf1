package logfile

import (
	"bytes"
	"errors"
	"io"
	"maps"
	"os"
	"slices"
)

// seek moves to the first record of the last q.Tail lines. A Tail of 0 means the whole log, and a negative one its end.
// A long line is stored as several records of its stream (stdout or stderr), of which all but the last are Partial.
func (r *reader) seek(q Query) error {
	if q.Tail == 0 {
		return nil
	}

	files, err := r.openFiles()
	if err != nil || len(files) == 0 {
		return err
	}

	defer func() { closeAll(files) }()

	// The tail starts in this file, at this offset.
	first := len(files) - 1

	offset, err := files[first].Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}

	search := tailSearch{remaining: max(q.Tail, 0), isOpen: map[string]bool{}, passed: map[string]int{}}

	for i, file := range slices.Backward(files) {
		err := visitBackward(file, func(at int64, record Line) bool {
			// The tail is counted back from q.Until, so later records do not use up its lines.
			if q.isTooLate(record.At) {
				return true
			}

			if search.add(record) {
				first = i
				offset = at

				// The reader must skip the records after this offset that are not part of the tail.
				r.skip = maps.Clone(search.passed)
			}

			return !search.isDone()
		})
		if err != nil {
			return err
		}

		if search.isDone() {
			break
		}
	}

	if _, err := files[first].Seek(offset, io.SeekStart); err != nil {
		return err
	}

	r.use(files[first])

	// The reader owns this file now, so the deferred call must not close it.
	files[first] = nil

	return nil
}

// tailSearch selects the records of the last lines of a log, which it gets newest first. Records of one
// stream may be between the parts of a line of the other.
type tailSearch struct {
	remaining int             // lines that are still wanted
	isOpen    map[string]bool // set of the streams whose oldest selected line may have more parts
	passed    map[string]int  // by stream: number of records that were not selected
}

// add reports whether the next older record belongs to the tail.
func (s *tailSearch) add(record Line) (isSelected bool) {
	switch {
	case record.Partial && s.isOpen[record.Stream]:
		return true
	case s.remaining > 0:
		s.remaining--
		s.isOpen[record.Stream] = true

		return true
	}

	delete(s.isOpen, record.Stream)
	s.passed[record.Stream]++

	return false
}

func (s *tailSearch) isDone() bool { return s.remaining == 0 && len(s.isOpen) == 0 }

// visitBackward calls visit with the complete records of a file and their offsets, newest first, until it
// returns false. The records have only the beginning of their text.
func visitBackward(file *os.File, visit func(at int64, record Line) bool) error {
	const (
		blockSize = 64 << 10
		headSize  = 48 // enough for time, stream and tag
	)

	size, err := file.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}

	// Blocks overlap by headSize, so that a record that starts at the end of one can be parsed.
	block := make([]byte, blockSize+headSize)
	isComplete := false // the text after the last newline is still being written

	for end := size; end > 0; end -= blockSize {
		start := max(0, end-blockSize)

		n, err := file.ReadAt(block, start)
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}

		for before := min(n, int(end-start)); before >= 0; {
			before = bytes.LastIndexByte(block[:before], '\n')

			// The record starts in an earlier block. Only the first one of the file has no newline before it.
			if before < 0 && start > 0 {
				break
			}

			at := before + 1
			head, _, _ := bytes.Cut(block[at:min(n, at+headSize)], []byte("\n"))

			// Damaged records are left out, as Read does, so that they do not count as lines.
			record, err := Parse(head)
			if err == nil && isComplete && !visit(start+int64(at), record) {
				return nil
			}

			isComplete = true
		}
	}

	return nil
}
