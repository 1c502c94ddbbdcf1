package history

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

const (
	// A frame has the magic, the length and the checksum of its payload, and the payload. After damage, a reader
	// continues at the next magic. Another format needs another magic.
	magic      = "\xc1hs1"
	headerSize = 12
	maxPayload = 1 << 20

	// Limits of what waits for the disk.
	maxUnsaved      = 288 // a day of 5-minute steps
	maxUnsavedBytes = 16 << 20

	// fileFormat has the position of a file in the order of writing, and the start of its hour in Unix time.
	fileFormat = "%d_%d"
)

// journal keeps encoded records in a file for each hour. A record has the measurements of one step, an interval of
// fixed length. add queues records in memory, save moves them to the disk, and read returns them from both places.
type journal struct {
	dir      string // empty: nothing is saved
	step     time.Duration
	maxFiles int
	maxBytes int64
	// isGrowing is set if a record is added again while it grows, and then replaces its earlier copy. Copies begin
	// with the same two numbers.
	isGrowing bool

	mu      sync.Mutex
	unsaved [][]byte // oldest first
}

func newJournal(parent, name string, step, retention time.Duration, maxBytes int64) *journal {
	// The extra file is that of the current hour, which is incomplete.
	j := &journal{step: step, maxFiles: int(retention/time.Hour) + 1, maxBytes: maxBytes}
	if parent != "" {
		j.dir = filepath.Join(parent, name)
	}

	return j
}

// add queues a record for save.
func (j *journal) add(payload []byte) {
	j.mu.Lock()
	defer j.mu.Unlock()

	j.unsaved = slices.DeleteFunc(j.unsaved, func(old []byte) bool { return j.isReplaced(old, payload) })
	j.unsaved = append(j.unsaved, payload)

	size := 0
	for _, waiting := range j.unsaved {
		size += len(waiting)
	}

	for len(j.unsaved) > maxUnsaved || size > maxUnsavedBytes {
		size -= len(j.unsaved[0])
		j.unsaved = slices.Delete(j.unsaved, 0, 1)
	}
}

// isReplaced reports whether one of the newer records is a copy of an old one.
func (j *journal) isReplaced(old []byte, newer ...[]byte) bool {
	identify := func(data numbers) [2]int64 { return [2]int64{data.next(), data.next()} }

	return j.isGrowing && slices.ContainsFunc(newer, func(n []byte) bool { return identify(n) == identify(old) })
}

func (j *journal) listUnsaved() [][]byte {
	j.mu.Lock()
	defer j.mu.Unlock()

	return slices.Clone(j.unsaved)
}

// save writes the queued records, with one flush for each file.
func (j *journal) save() error {
	if j.dir == "" {
		return nil
	}

	// A record belongs to the hour in which its step starts, also if it ends on the full hour.
	hourOf := func(payload []byte) int64 { return decodeEnd(payload).Add(-j.step).Truncate(time.Hour).Unix() }

	for waiting := j.listUnsaved(); len(waiting) > 0; waiting = j.listUnsaved() {
		hour := hourOf(waiting[0])

		if next := slices.IndexFunc(waiting, func(payload []byte) bool { return hourOf(payload) != hour }); next > 0 {
			waiting = waiting[:next]
		}

		if err := j.write(hour, waiting); err != nil {
			return err
		}

		last := waiting[len(waiting)-1]

		// add may have dropped records meanwhile, so the last saved one is found by its address and not by counting.
		j.mu.Lock()
		saved := slices.IndexFunc(j.unsaved, func(payload []byte) bool { return &payload[0] == &last[0] })
		j.unsaved = slices.Delete(j.unsaved, 0, saved+1)
		j.mu.Unlock()
	}

	return nil
}

// file is a file of a journal.
type file struct {
	position, hour int64
	size           int64
}

func (j *journal) pathOf(f file) string {
	return filepath.Join(j.dir, fmt.Sprintf(fileFormat, f.position, f.hour))
}

// listFiles returns the files in the order of writing.
func (j *journal) listFiles() (files []file) {
	if j.dir == "" {
		return nil
	}

	entries, _ := os.ReadDir(j.dir) // the next write reports a broken directory
	for _, e := range entries {
		var f file
		if _, err := fmt.Sscanf(e.Name(), fileFormat, &f.position, &f.hour); err != nil {
			continue
		}

		// Sscanf also accepts the name of somebody's copy, such as 1_0.bak.
		if info, err := e.Info(); err == nil && info.Mode().IsRegular() && e.Name() == filepath.Base(j.pathOf(f)) {
			f.size = info.Size()
			files = append(files, f)
		}
	}

	slices.SortFunc(files, func(a, b file) int { return cmp.Compare(a.position, b.position) })

	return files
}

// write adds records to the file of an hour, which becomes the last file.
func (j *journal) write(hour int64, payloads [][]byte) error {
	if err := os.MkdirAll(j.dir, 0o700); err != nil {
		return err
	}

	files := j.listFiles()
	target := file{hour: hour}

	if len(files) > 0 {
		target.position = files[len(files)-1].position + 1
	}

	// An existing file of this hour becomes target, and is taken out of files so that removeExcess counts it once.
	switch i := slices.IndexFunc(files, func(f file) bool { return f.hour == hour }); {
	case i < 0:
	case i == len(files)-1:
		target = files[i]
		files = files[:i]
	default:
		// The clock has jumped to an hour that has a file already. That file is reused: with a new one for each jump, a
		// clock that jumps back and forth would soon reach maxFiles and push out the history.
		if err := os.Rename(j.pathOf(files[i]), j.pathOf(target)); err != nil {
			return err
		}

		target.size = files[i].size
		files = slices.Delete(files, i, i+1)
	}

	// Removing comes first, because it makes room on a full disk.
	if err := j.removeExcess(append(files, target)); err != nil {
		return err
	}

	var frames []byte
	for _, payload := range payloads {
		frames = appendFrame(frames, payload)
	}

	if j.isGrowing {
		for old := range j.readFile(target, nil) {
			if !j.isReplaced(old, payloads...) {
				frames = appendFrame(frames, old)
			}
		}

		return errors.Join(atomicfile.RemoveLeftovers(j.pathOf(target)), atomicfile.Write(j.pathOf(target), frames))
	}

	if err := appendDurably(j.pathOf(target), frames); err != nil {
		return err
	}

	// Only a new file needs a sync of its directory to survive a power cut.
	if target.size > 0 {
		return nil
	}

	return atomicfile.SyncDir(j.dir)
}

// removeExcess removes the files that do not fit into the limits beside the later ones.
func (j *journal) removeExcess(files []file) error {
	var count int
	var size int64

	for _, f := range slices.Backward(files) {
		if count < j.maxFiles && f.size <= j.maxBytes-size {
			count++
			size += f.size
		} else if err := os.Remove(j.pathOf(f)); err != nil {
			return err
		}
	}

	return nil
}

func appendDurably(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}

	_, err = f.Write(data)

	return errors.Join(err, f.Sync(), f.Close())
}

// read yields at least the records that end after start and until end, so the caller must filter them. Each is valid
// only until the next, because they share a buffer.
func (j *journal) read(start, end time.Time) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		unsaved := j.listUnsaved() // before the files, or a record that is being saved would be in neither
		buffer := make([]byte, 64<<10)

		for _, f := range j.listFiles() {
			hour := time.Unix(f.hour, 0)
			if !hour.Before(end) || !hour.Add(time.Hour).After(start) {
				continue
			}

			for payload := range j.readFile(f, buffer) {
				if !j.isReplaced(payload, unsaved...) && !yield(payload) {
					return
				}
			}
		}

		slices.Values(unsaved)(yield)
	}
}

// readLastFile yields the records of the hour that was written last.
func (j *journal) readLastFile() iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		if files := j.listFiles(); len(files) > 0 {
			j.readFile(files[len(files)-1], nil)(yield)
		}
	}
}

// readFile yields the intact records of a file. What cannot be read is a gap in the plots. buffer may be nil.
func (j *journal) readFile(f file, buffer []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		opened, err := os.Open(j.pathOf(f))
		if err != nil {
			return
		}
		defer opened.Close()

		// removeExcess keeps no file above maxBytes. The limit bounds the time that a damaged, huge one takes until
		// then.
		scanner := bufio.NewScanner(io.LimitReader(opened, j.maxBytes))
		scanner.Buffer(buffer, 2*maxPayload)
		scanner.Split(splitFrames)

		for scanner.Scan() {
			if !yield(scanner.Bytes()) {
				return
			}
		}
	}
}

func appendFrame(data, payload []byte) []byte {
	data = append(data, magic...)
	data = binary.BigEndian.AppendUint32(data, uint32(len(payload)))
	data = binary.BigEndian.AppendUint32(data, crc32.ChecksumIEEE(payload))

	return append(data, payload...)
}

// splitFrames is a bufio.SplitFunc for the payloads of intact frames.
func splitFrames(data []byte, atEOF bool) (advance int, payload []byte, err error) {
	for start := 0; ; start++ {
		skipped := bytes.Index(data[start:], []byte(magic))
		if skipped < 0 {
			// The last bytes stay, because they may be the beginning of a magic.
			return max(start, len(data)-len(magic)), nil, nil
		}

		start += skipped

		frame := data[start:]
		if len(frame) < headerSize {
			return start, nil, nil
		}

		size := binary.BigEndian.Uint32(frame[4:])
		end := headerSize + int(size)

		// Unless a case returns, the frame is damaged, and the search continues one byte later.
		switch {
		case size == 0 || size > maxPayload: // zeros, as a power cut leaves them, have a valid checksum
		case end > len(frame) && !atEOF:
			return start, nil, nil
		case end <= len(frame) && crc32.ChecksumIEEE(frame[headerSize:end]) == binary.BigEndian.Uint32(frame[8:]):
			return start + end, frame[headerSize:end], nil
		}
	}
}
