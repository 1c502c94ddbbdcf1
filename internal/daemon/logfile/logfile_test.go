package logfile

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) { testkit.Main(m) }

// copyFromPipe copies what is written to the pipe to the log, until the pipe is closed.
func copyFromPipe(t *testing.T, w *Writer) *io.PipeWriter {
	out, in := io.Pipe()

	go func() {
		if err := w.Copy(Stdout, out); err != nil {
			t.Error(err)
		}
	}()

	return in
}

func read(t *testing.T, path string, q Query) []Line {
	t.Helper()

	var lines []Line
	for l, err := range Read(t.Context(), path, q) {
		if err != nil {
			t.Fatal(err)
		}

		lines = append(lines, l)
	}

	return lines
}

func texts(lines []Line) string {
	var b strings.Builder
	for _, l := range lines {
		b.WriteString(l.Text)

		if !l.Partial {
			b.WriteByte('\n')
		}
	}

	return b.String()
}

// TestUnfinishedLine checks that finished lines are written while a program has begun another one, such as
// a progress message.
func TestUnfinishedLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "web.log")

		w, err := Open(path)
		if err != nil {
			t.Fatal(err)
		}

		in := copyFromPipe(t, w)
		fmt.Fprint(in, "version 1.2\nconnecting to db ... ")
		synctest.Wait()

		if got := texts(read(t, path, Query{})); got != "version 1.2\n" {
			t.Errorf("log: got %q, want %q", got, "version 1.2\n")
		}

		in.Close()
		synctest.Wait()
	})
}

func TestFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "pods", "web.log")

		w, err := Open(path)
		if err != nil {
			t.Fatal(err)
		}

		if err := w.Copy(Stderr, strings.NewReader("a b\n\nno newline")); err != nil {
			t.Fatal(err)
		}

		got, _ := os.ReadFile(path)
		want := "2000-01-01T00:00:00.000000000Z stderr F a b\n" +
			"2000-01-01T00:00:00.000000000Z stderr F \n" +
			"2000-01-01T00:00:00.000000000Z stderr F no newline\n"
		if string(got) != want {
			t.Errorf("got\n%swant\n%s", got, want)
		}
	})
}

func TestLongLineIsSplitAndJoined(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	w, _ := Open(path)
	long := strings.Repeat("x", 3*MaxLine+5) + "\nshort\n"
	if err := w.Copy(Stdout, strings.NewReader(long)); err != nil {
		t.Fatal(err)
	}

	lines := read(t, path, Query{})
	if len(lines) != 5 || texts(lines) != long {
		t.Errorf("got %d records with %d bytes, want 5 with %d", len(lines), len(texts(lines)), len(long))
	}
}

func TestUnreadableLineIsAnError(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	if err := os.WriteFile(path, []byte("not a record\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	for _, err := range Read(t.Context(), path, Query{}) {
		if err == nil {
			t.Error("reading an invalid record: got no error, want one")
		}
	}
}

// TestRotationLosesNothing reads a small log while it is rotated, and once more at the
// end. The newest part must be complete.
func TestRotationLosesNothing(t *testing.T) {
	dir := t.TempDir()
	n := 0
	rapid.Check(t, func(rt *rapid.T) {
		n++
		path := filepath.Join(dir, strconv.Itoa(n))

		w, err := open(path, 400, Keep)
		if err != nil {
			rt.Fatal(err)
		}
		defer w.Close()

		r := &reader{path: path}
		defer r.close()

		written := 0
		seen := 0
		for range rapid.IntRange(1, 30).Draw(rt, "rounds") {
			// Fewer than fills two files, which is all a reader can be behind.
			for range rapid.IntRange(0, 9).Draw(rt, "lines") {
				w.Print(Stdout, strconv.Itoa(written))
				written++
			}

			for {
				record, err := r.next()
				if errors.Is(err, io.EOF) {
					break
				}

				l, err2 := Parse(record)
				if err != nil || err2 != nil || l.Text != strconv.Itoa(seen) {
					rt.Fatalf("got the record %q (%v, %v), want the text %d", record, err, err2, seen)
				}

				seen++
			}
		}

		if seen != written {
			rt.Fatalf("read %d records, want %d", seen, written)
		}

		tail := rapid.IntRange(1, 20).Draw(rt, "tail")
		want := written
		for l, err := range Read(context.Background(), path, Query{Tail: tail}) {
			if want == written {
				first, _ := strconv.Atoi(l.Text)
				want = first
				isTooShort := written > tail && written-first < min(tail, 12)
				if written-first > tail || isTooShort {
					rt.Fatalf("got %d of %d records, want a tail of %d", written-first, written, tail)
				}
			}

			if err != nil || l.Text != strconv.Itoa(want) {
				rt.Fatalf("tail: %v %v, want %d", l, err, want)
			}

			want++
		}

		if want != written {
			rt.Fatalf("tail ended at %d of %d", want, written)
		}

		for n := range 10 {
			if fi, err := os.Stat(rotatedPath(path, n)); err == nil && (fi.Size() > 400 || n >= Keep) {
				rt.Fatalf("%s has %d bytes, want at most %d files of 400", fi.Name(), fi.Size(), Keep)
			}
		}
	})
}

func TestFollow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "log")
		done := make(chan struct{})
		var got []string
		read := make(chan struct{})
		go func() {
			defer close(read)

			for l, err := range Read(t.Context(), path, Query{Follow: true, Done: done}) {
				if err != nil {
					t.Error(err)
				}

				got = append(got, l.Text)
			}
		}()
		time.Sleep(time.Second) // before there is a file

		w, _ := open(path, 200, Keep)
		for i := range 8 {
			w.Print(Stdout, fmt.Sprint(i))
			time.Sleep(pollInterval)
		}

		w.Print(Stdout, "last words")
		close(done)
		<-read

		if s := strings.Join(got, " "); s != "0 1 2 3 4 5 6 7 last words" {
			t.Errorf("followed: got %q, want %q", s, "0 1 2 3 4 5 6 7 last words")
		}
	})
}

// TestSlowReader follows a log that is rotated faster than it is read. The reader learns
// that lines are missing, and where.
func TestSlowReader(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")

	w, err := open(path, 200, Keep)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()

	w.Print(Stdout, "0")
	done := make(chan struct{})
	var got []string
	waits := 0

	onWait := func() {
		waits++
		if waits > 1 {
			close(done)
			return
		}

		for i := 1; i <= 40; i++ {
			w.Print(Stdout, strconv.Itoa(i))
		}
	}
	for l, err := range Read(t.Context(), path, Query{Follow: true, Done: done, OnWait: onWait}) {
		if err != nil {
			t.Fatal(err)
		}

		got = append(got, l.Text)
	}

	i := slices.Index(got, gapNote)
	if i < 1 || i+1 >= len(got) {
		t.Fatalf("no note between the lines %q", got)
	}

	next, _ := strconv.Atoi(got[i-1])
	resumed, _ := strconv.Atoi(got[i+1])
	if resumed <= next+1 {
		t.Errorf("nothing is missing at the note in %q", got)
	}

	for _, text := range got[i+1:] {
		if text != strconv.Itoa(resumed) {
			t.Fatalf("got %s, want %d, in %q", text, resumed, got)
		}

		resumed++
	}

	if resumed != 41 || waits != 2 {
		t.Errorf("the reader ended before line %d and waited %d times", resumed, waits)
	}
}

func TestSinceAndNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "log")
		w, _ := Open(path)
		w.Print(Stdout, "old")
		time.Sleep(time.Minute)
		since := time.Now()
		w.Print(Stdout, "new")

		if got := texts(read(t, path, Query{Since: since})); got != "new\n" {
			t.Errorf("since: got %q, want %q", got, "new\n")
		}

		if got := texts(read(t, path, Query{Tail: -1})); got != "" {
			t.Errorf("none: got %q, want %q", got, "")
		}

		if got := texts(read(t, path, Query{Tail: 1})); got != "new\n" {
			t.Errorf("last: got %q, want %q", got, "new\n")
		}
	})
}

// If the disk is full, the program continues, and the log later has the number of lost
// lines.
func TestFullDisk(t *testing.T) {
	testkit.Require(t, testkit.Linux)

	path := filepath.Join(t.TempDir(), "log")
	w, _ := Open(path)
	w.file.Close()

	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}

	w.file = full
	w.Print(Stdout, "a")
	w.Print(Stdout, "b")
	w.file = nil
	w.Print(Stdout, "c")

	got := texts(read(t, path, Query{}))
	if !strings.HasPrefix(got,
		"clusterd: 2 lines before this one were lost: write /dev/full: no space left on device\nc\n") {
		t.Errorf("got %q, want a note about 2 lost lines, and then c", got)
	}
}

// endless simulates a program that logs continuously until a time.
type endless struct{ until time.Time }

func (e endless) Read(b []byte) (int, error) {
	if time.Now().After(e.until) {
		return 0, io.EOF
	}

	return copy(b, "y\ny\ny\ny\n"), nil
}

// Only a program that logs continuously is slowed down.
func TestFloodIsSlowedDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, err := open(filepath.Join(t.TempDir(), "log"), 1<<20, 2)
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()

		w.rate = rate{burst: 10_000, perSecond: 1000}
		begin := time.Now()
		if err := w.Copy(Stdout, strings.NewReader(strings.Repeat("y\n", 200))); err != nil || time.Since(begin) > 0 {
			t.Errorf("a burst took %s (%v), want no delay", time.Since(begin), err)
		}

		if err := w.Copy(Stdout, endless{begin.Add(time.Minute)}); err != nil {
			t.Fatal(err)
		}

		if st, err := os.Stat(w.path); err != nil || st.Size() < 60_000 || st.Size() > 75_000 {
			t.Errorf("after a minute the file is %+v (%v), want 60,000 to 75,000 bytes", st, err)
		}
	})
}

// TestRotationOfLongLines checks that rotation waits for the end of a line, but not forever.
func TestRotationOfLongLines(t *testing.T) {
	const maxSize = 32 * MaxLine
	for name, test := range map[string]struct {
		lines, parts       int
		hasStderr, isSplit bool
	}{
		"long lines":               {lines: 16, parts: 5},
		"stderr between the parts": {lines: 16, parts: 5, hasStderr: true},
		"endless line":             {lines: 1, parts: 200, isSplit: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				path := filepath.Join(t.TempDir(), "log")

				w, err := open(path, maxSize, Keep)
				if err != nil {
					t.Fatal(err)
				}
				defer w.Close()

				in := copyFromPipe(t, w)

				for range test.lines {
					for range test.parts {
						fmt.Fprint(in, strings.Repeat("x", MaxLine))
						synctest.Wait()

						if test.hasStderr {
							w.Print(Stderr, "warning")
						}
					}

					fmt.Fprint(in, "end\n")
				}

				in.Close()
				synctest.Wait()

				for n := 1; n < Keep; n++ {
					b, err := os.ReadFile(rotatedPath(path, n))
					if err != nil || len(b) > maxSize+maxSize/5 {
						t.Fatalf("file %d has %d bytes (%v), want at most %d", n, len(b), err, maxSize+maxSize/5)
					}

					if isSplit := !strings.HasSuffix(string(b), " stdout F end\n"); isSplit != test.isSplit {
						t.Errorf("file %d ends within a line: %t, want %t", n, isSplit, test.isSplit)
					}
				}
			})
		})
	}
}
