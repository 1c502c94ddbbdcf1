package tunnel

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"testing"
)

// checkNoError marks the test as failed if err is not nil. Any goroutine may call it.
func checkNoError(t *testing.T, err error) {
	t.Helper()

	if err != nil {
		t.Error(err)
	}
}

func TestFrames(t *testing.T) {
	var wire bytes.Buffer
	f := NewFrames(&wire)

	_, err := io.WriteString(f.Writer(FrameStderr), "oops")
	checkNoError(t, err)
	checkNoError(t, f.Write(FrameCloseStdin, nil))
	checkNoError(t, f.Write(frameEnd, []byte("for a newer version")))
	checkNoError(t, f.WriteJSON(FrameResize, Size{Cols: 80, Rows: 24}))

	for _, want := range []struct {
		kind FrameType
		data string
	}{{FrameStderr, "oops"}, {FrameCloseStdin, ""}, {FrameResize, `{"cols":80,"rows":24}`}} {
		kind, b, err := f.Read()
		if err != nil || kind != want.kind || string(b) != want.data {
			t.Errorf("got %d %q %v, want %d %q", kind, b, err, want.kind, want.data)
		}
	}

	if _, _, err := f.Read(); err != io.EOF {
		t.Errorf("at the end: got %v, want io.EOF", err)
	}
}

// FuzzFrames checks that arbitrary input causes no panic and no frame above the limit, and
// that frames of known types are written as they were read.
func FuzzFrames(f *testing.F) {
	f.Add([]byte{byte(FrameStdin), 0, 0, 0, 2, 'h', 'i'})
	f.Add([]byte{byte(FrameExit), 0xff, 0xff, 0xff, 0xff})
	f.Add([]byte{99, 0, 0, 0, 0})
	f.Add([]byte{byte(FrameStdout), 0, 0, 0, 9, 'x'})
	f.Add([]byte{byte(FrameStdout), 0, 0, 0, 1, 'x', 77, 0, 0, 0, 2, 'y', 'z', byte(FrameStderr), 0, 0, 0, 0})

	f.Fuzz(func(t *testing.T, in []byte) {
		var back bytes.Buffer

		src := NewFrames(bytes.NewBuffer(in))
		dst := NewFrames(&back)
		in = dropUnknown(in)
		for {
			kind, b, err := src.Read()
			if err != nil {
				if errors.Is(err, io.EOF) && !bytes.Equal(in, back.Bytes()) && len(in)-back.Len() >= 5 {
					t.Errorf("io.EOF after %d of %d bytes", back.Len(), len(in))
				}

				break
			}

			if len(b) > MaxFrame {
				t.Fatalf("got a frame with %d bytes, want at most %d", len(b), MaxFrame)
			}

			checkNoError(t, dst.Write(kind, b))
		}

		if !bytes.HasPrefix(in, back.Bytes()) {
			t.Errorf("read % x, wrote % x", in, back.Bytes())
		}
	})
}

// dropUnknown returns wire without frames of unknown types, up to the first invalid frame.
func dropUnknown(wire []byte) (out []byte) {
	for len(wire) >= 5 {
		n := binary.BigEndian.Uint32(wire[1:])
		if wire[0] == 0 || n > MaxFrame || int(n) > len(wire)-5 {
			break
		}

		if FrameType(wire[0]) < frameEnd {
			out = append(out, wire[:5+n]...)
		}

		wire = wire[5+n:]
	}

	return append(out, wire...)
}
