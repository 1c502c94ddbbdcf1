package output

import (
	"bytes"
	"testing"
)

// TestEscapeControls checks that a message cannot move the cursor, set a title or
// hide the text above it.
func TestEscapeControls(t *testing.T) {
	var out bytes.Buffer
	in := "grün\t\x1b[2J\x1b]0;x\x07\r\u009b1m\n"
	if n, err := EscapeControls(&out).Write([]byte(in)); err != nil || n != len(in) {
		t.Errorf("Write returned %d, %v; want %d", n, err, len(in))
	}

	if got, want := out.String(), "grün\t·[2J·]0;x···1m\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
