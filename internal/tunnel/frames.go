package tunnel

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"
)

// FrameType is the type of a frame in an exec session.
type FrameType byte

// Frames of an exec session. On the wire, a frame has its type (1 byte), the length of its
// data (4 bytes, big-endian) and the data.
const (
	FrameStdin      FrameType = iota + 1 // data for the process
	FrameCloseStdin                      // end of the input
	FrameResize                          // new terminal size, Size as JSON
	FrameStdout                          // output of the process
	FrameStderr                          // error output of the process
	FrameExit                            // last frame, Exit as JSON
	frameEnd
)

// MaxFrame is the maximum size of a frame's data in bytes.
const MaxFrame = 64 << 10

// Size is the size of a terminal in characters.
type Size struct {
	Cols uint16 `json:"cols"`
	Rows uint16 `json:"rows"`
}

// Exit is the result of a process.
type Exit struct {
	Code  int    `json:"code"`
	Error string `json:"error,omitempty"` // why the process could not start or be waited for
	// MissingProgram is true if the container does not have the program. Code 127 has other causes, too.
	MissingProgram bool `json:"missing_program,omitempty"`
}

// Frames reads and writes frames on a stream. Write may be called concurrently, Read may
// not.
type Frames struct {
	r   io.Reader
	buf []byte

	mu sync.Mutex
	w  io.Writer
}

// NewFrames returns Frames on rw.
func NewFrames(rw io.ReadWriter) *Frames { return &Frames{r: rw, w: rw} }

// Read returns the next frame. Its data is valid until the next call of Read. Frames of
// unknown types, which newer versions send, are skipped. At the end of the stream, Read
// returns io.EOF.
func (f *Frames) Read() (FrameType, []byte, error) {
	for {
		t, b, err := f.read()
		if err != nil || t < frameEnd {
			return t, b, err
		}
	}
}

func (f *Frames) read() (FrameType, []byte, error) {
	var head [5]byte
	if _, err := io.ReadFull(f.r, head[:]); err != nil {
		return 0, nil, err
	}

	t := FrameType(head[0])
	n := binary.BigEndian.Uint32(head[1:])
	switch {
	case t == 0:
		return 0, nil, errors.New("frame without a type")
	case n > MaxFrame:
		return 0, nil, fmt.Errorf("frame has %d bytes, at most %d are allowed", n, MaxFrame)
	}

	if uint32(cap(f.buf)) < n {
		f.buf = make([]byte, n)
	}

	b := f.buf[:n]
	if _, err := io.ReadFull(f.r, b); err != nil {
		return 0, nil, io.ErrUnexpectedEOF
	}

	return t, b, nil
}

// Write sends data in one or more frames.
func (f *Frames) Write(t FrameType, data []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	for first := true; first || len(data) > 0; first = false {
		n := min(len(data), MaxFrame)
		b := make([]byte, 5+n)
		b[0] = byte(t)
		binary.BigEndian.PutUint32(b[1:], uint32(n))
		copy(b[5:], data[:n])

		if _, err := f.w.Write(b); err != nil {
			return err
		}

		data = data[n:]
	}

	return nil
}

// WriteJSON sends v as JSON in one frame.
func (f *Frames) WriteJSON(t FrameType, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}

	return f.Write(t, b)
}

// Writer returns a writer that sends its data in frames of type t.
func (f *Frames) Writer(t FrameType) io.Writer { return frameWriter{f, t} }

type frameWriter struct {
	f *Frames
	t FrameType
}

func (w frameWriter) Write(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}

	if err := w.f.Write(w.t, b); err != nil {
		return 0, err
	}

	return len(b), nil
}
