package cli

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// openTerminal returns both ends of a new pseudo-terminal.
func openTerminal(t *testing.T) (screen, device *os.File) {
	t.Helper()

	screen, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}

	if err := unix.IoctlSetPointerInt(int(screen.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}

	number, err := unix.IoctlGetInt(int(screen.Fd()), unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}

	device, err = os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}

	return screen, device
}

func openPipe(t *testing.T) (r, w *os.File) {
	t.Helper()

	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}

	return r, w
}

func TestInteractiveNeedsTwoTerminals(t *testing.T) {
	screen, device := openTerminal(t)
	defer screen.Close()
	defer device.Close()

	r, w := openPipe(t)
	defer r.Close()
	defer w.Close()

	if !New(device, device, w).IsInteractive() {
		t.Error("input and output are a terminal, but the command is not interactive")
	}

	if New(r, device, device).IsInteractive() || New(device, w, device).IsInteractive() {
		t.Error("input or output is a pipe, but the command is interactive")
	}
}

func TestOnlyTerminalsAreFiltered(t *testing.T) {
	const (
		sent     = "\x1b]52;c;aWQK\x07\x1b[31m\xff\x1b"
		filtered = "·]52;c;aWQK·\x1b[31m\ufffd·\x1b[0m"
	)

	stdout := func(e *Env) io.Writer { return e.Out }
	stderr := func(e *Env) io.Writer { return e.Err }

	for name, c := range map[string]struct {
		open   func(*testing.T) (r, w *os.File)
		stream func(*Env) io.Writer
		want   string
	}{
		"stdout on a terminal": {openTerminal, stdout, filtered + "\r\n"},
		"stderr on a terminal": {openTerminal, stderr, filtered + "\r\n"},
		"raw on a terminal":    {openTerminal, func(e *Env) io.Writer { return e.RawOut }, sent + "\r\n"},
		"stdout to a pipe":     {openPipe, stdout, sent + "\n"},
		"stderr to a pipe":     {openPipe, stderr, sent + "\n"},
	} {
		t.Run(name, func(t *testing.T) {
			r, w := c.open(t)
			defer r.Close()
			defer w.Close()

			env := New(nil, w, w)
			fmt.Fprint(c.stream(env), sent)
			env.Close()
			fmt.Fprintln(w)

			if got, err := bufio.NewReader(r).ReadString('\n'); got != c.want {
				t.Errorf("got %q (%v), want %q", got, err, c.want)
			}
		})
	}
}
