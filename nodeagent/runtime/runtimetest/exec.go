package runtimetest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// /toolbox is the program of the test image. Its arguments, like those of s.run and s.container, are the steps of a
// script. s.Beat is the time in which a process makes visible progress.

func (s *suite) exec() {
	id := s.run("forever")

	var stdout, stderr bytes.Buffer

	streams := runtime.ExecIO{Stdout: &stdout, Stderr: &stderr}

	for want, script := range map[int][]string{
		0:   {"/toolbox", "print=one", "warn=two", "env=GREETING"},
		7:   {"/toolbox", "exit=7"},
		137: {"/toolbox", "exit=137"},
	} {
		if code, err := s.Runtime.Exec(s.Context(), id, script, false, streams); err != nil || code != want {
			s.Errorf("%v: got code %d (%v), want %d", script, code, err, want)
		}
	}

	if got, want := stdout.String(), "one\nhello there\n"; got != want {
		s.Errorf("stdout = %q, want %q", got, want)
	}

	if got, want := stderr.String(), "two\n"; got != want {
		s.Errorf("stderr = %q, want %q", got, want)
	}

	const reason = `: exec: "/nope": stat /nope: no such file or directory`

	_, err := s.Runtime.Exec(s.Context(), id, []string{"/nope"}, false, runtime.ExecIO{})
	if !errors.Is(err, runtime.ErrCannotStart) || !strings.HasSuffix(err.Error(), reason) {
		s.Errorf("missing program: got %v, want %v%s", err, runtime.ErrCannotStart, reason)
	}

	_, err = s.Runtime.Exec(s.Context(), id, []string{"nope"}, true, runtime.ExecIO{Stdin: strings.NewReader("")})
	if !errors.As(err, new(*runtime.MissingProgramError)) {
		s.Errorf("missing program with a terminal: got %v, want a MissingProgramError", err)
	}

	s.signal(id, "SIGKILL")
	s.exit(id)

	_, err = s.Runtime.Exec(s.Context(), id, []string{"/toolbox"}, false, runtime.ExecIO{})
	s.wantError("after the end", err, runtime.ErrNotRunning)
}

func (s *suite) execStdin() {
	id := s.run("forever")

	text := strings.Repeat("a line of text\n", 20_000) // exceeds the buffers of pipes
	var out bytes.Buffer
	code, err := s.Runtime.Exec(s.Context(), id, []string{"/toolbox", "cat"}, false, runtime.ExecIO{
		Stdin:  strings.NewReader(text),
		Stdout: &out,
	})
	if err != nil || code != 0 || out.String() != text {
		s.Errorf("got code %d (%v) and %d bytes, want 0 and the %d bytes of the input", code, err, out.Len(), len(text))
	}

	// A command that ends although its stdin is still open.
	in, typing := io.Pipe()
	defer typing.Close()

	code, err = s.Runtime.Exec(s.Context(), id, []string{"/toolbox", "exit=3"}, false, runtime.ExecIO{Stdin: in})
	if err != nil || code != 3 {
		s.Errorf("open stdin: got code %d (%v), want 3", code, err)
	}

	// Output that is delivered more slowly than the command writes it.
	out.Reset()

	code, err = s.Runtime.Exec(s.Context(), id, []string{"/toolbox", "print=late"}, false,
		runtime.ExecIO{Stdout: slow{&out, s.Beat}})
	if err != nil || code != 0 || out.String() != "late\n" {
		s.Errorf("slow reader: got code %d (%v) and %q, want 0 and the line", code, err, &out)
	}
}

type slow struct {
	io.Writer
	delay time.Duration
}

func (w slow) Write(b []byte) (int, error) {
	time.Sleep(w.delay)
	return w.Writer.Write(b)
}

func (s *suite) execTerminal() {
	id := s.run("forever")
	sizes := make(chan runtime.Size, 1)
	sizes <- runtime.Size{Cols: 101, Rows: 41}
	in, typing := io.Pipe()
	defer typing.Close()

	out := &promptWriter{want: "101x41", seen: func() { sizes <- runtime.Size{Cols: 90, Rows: 30} }}

	// The step "size" prints the terminal's size. "size=101x41" waits for a size other than that one, and prints it.
	command := []string{"/toolbox", "size", "size=101x41", "warn=both in one", "exit=6"}

	code, err := s.Runtime.Exec(s.Context(), id, command, true, runtime.ExecIO{Stdin: in, Stdout: out, Resize: sizes})
	got := strings.ReplaceAll(out.shown.String(), "\r", "")
	if err != nil || code != 6 || got != "101x41\n90x30\nboth in one\n" {
		s.Errorf("got code %d (%v) and %q, want 6, both sizes and the warning", code, err, got)
	}
}

// promptWriter is a terminal that calls a function when it has received a text.
type promptWriter struct {
	shown bytes.Buffer
	want  string
	seen  func()
}

func (w *promptWriter) Write(b []byte) (int, error) {
	n, err := w.shown.Write(b)
	if w.seen != nil && strings.Contains(w.shown.String(), w.want) {
		w.seen()
		w.seen = nil
	}

	return n, err
}

// execEnds requires that a cancelled command ends the call.
func (s *suite) execEnds() {
	id := s.run("forever")
	ctx, cancel := context.WithTimeout(s.Context(), 2*s.Beat)
	defer cancel()

	_, err := s.Runtime.Exec(ctx, id, []string{"/toolbox", "forever"}, false, runtime.ExecIO{})
	s.wantError("a command that never ends", err, context.DeadlineExceeded)

	if st := s.status(id); st.State != runtime.Running {
		s.Errorf("status of the container = %+v, want running", st)
	}
}

// held tests a container that idles instead of running its program. An Exec of ResumeCommand must run the program with
// the container's entrypoint and the streams of the call. The container idles on until it is signalled.
func (s *suite) held() {
	c := s.container("print=a b", "cat", "exit=3")
	c.Held = true
	s.start(s.create(c))

	var out bytes.Buffer
	streams := runtime.ExecIO{Stdin: strings.NewReader("input"), Stdout: &out}

	code, err := s.Runtime.Exec(s.Context(), c.ID, runtime.ResumeCommand, false, streams)
	if want := "a b\ninput"; err != nil || code != 3 || out.String() != want {
		s.Errorf("got code %d (%v) and %q, want 3 and %q", code, err, &out, want)
	}

	s.signal(c.ID, "SIGTERM")

	if e := s.exit(c.ID); e.Code != 0 {
		s.Errorf("got the exit %+v, want code 0", e)
	}
}
