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
	FrameWaiting                         // what a debug container waits for, as text; empty: it has started
	frameEnd
)

// frameHeaderSize is the size of a frame's type and length in bytes.
const frameHeaderSize = 5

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
	Error string `json:"error,omitempty"` // why the process could not start or be waited for, or was killed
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
		t, data, err := f.readFrame()
		if err != nil || t < frameEnd {
			return t, data, err
		}
	}
}

// readFrame returns the next frame, even if its type is unknown.
func (f *Frames) readFrame() (FrameType, []byte, error) {
	var head [frameHeaderSize]byte
	if _, err := io.ReadFull(f.r, head[:]); err != nil {
		return 0, nil, err
	}

	t := FrameType(head[0])
	size := binary.BigEndian.Uint32(head[1:])

	switch {
	case t == 0:
		return 0, nil, errors.New("frame without a type")
	case size > MaxFrame:
		return 0, nil, fmt.Errorf("frame has %d bytes, at most %d are allowed", size, MaxFrame)
	}

	if uint32(cap(f.buf)) < size {
		f.buf = make([]byte, size)
	}

	data := f.buf[:size]
	if _, err := io.ReadFull(f.r, data); err != nil {
		// ReadFull may return io.EOF, which callers would take for a clean end although the frame is cut off.
		return 0, nil, io.ErrUnexpectedEOF
	}

	return t, data, nil
}

// Write sends data in one or more frames.
func (f *Frames) Write(t FrameType, data []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	// Empty data still makes one frame, as FrameCloseStdin needs.
	for first := true; first || len(data) > 0; first = false {
		size := min(len(data), MaxFrame)

		frame := make([]byte, frameHeaderSize+size)
		frame[0] = byte(t)
		binary.BigEndian.PutUint32(frame[1:], uint32(size))
		copy(frame[frameHeaderSize:], data[:size])

		if _, err := f.w.Write(frame); err != nil {
			return err
		}

		data = data[size:]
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
func (f *Frames) Writer(t FrameType) io.Writer { return frameWriter{frames: f, frameType: t} }

type frameWriter struct {
	frames    *Frames
	frameType FrameType
}

func (w frameWriter) Write(b []byte) (int, error) {
	// Frames.Write would send a needless empty frame.
	if len(b) == 0 {
		return 0, nil
	}

	if err := w.frames.Write(w.frameType, b); err != nil {
		return 0, err
	}

	return len(b), nil
}
