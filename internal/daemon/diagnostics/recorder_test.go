package diagnostics

import (
	"errors"
	"fmt"
	"io"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestMain lets the test program run as the daemon that crashes.
func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == "crash" {
		if err := NewRecorder(os.Args[2], io.Discard).RecordCrashes(); err != nil {
			os.Exit(3)
		}

		panic("the index is broken")
	}

	testkit.Main(m)
}

func TestLogHasEarlierProcesses(t *testing.T) {
	path := LogPath(t.TempDir())

	if out, err := exec.Command(os.Args[0], "crash", path).CombinedOutput(); err == nil {
		t.Fatalf("the daemon has not crashed: %s", out)
	}

	for i := range 2 {
		recorder := NewRecorder(path, io.Discard)
		if err := recorder.RecordCrashes(); err != nil {
			t.Fatal(err)
		}

		fmt.Fprintln(recorder, "start", i)
		recorder.Close(errors.New("no space"))
		testkit.Receive(t, "the lines are stored", recorder.ended)
	}

	w := httptest.NewRecorder()
	if err := ServeLog(w, httptest.NewRequest("GET", "/", nil), path); err != nil {
		t.Fatal(err)
	}

	const end = "\nstart 0\nError: no space\nstart 1\nError: no space\n"

	if got := w.Body.String(); strings.Count(got, "panic: the index is broken") != 1 || !strings.HasSuffix(got, end) {
		t.Errorf("got\n%s\nwant the panic once, and then%s", got, end)
	}
}

func TestLinesPassWithoutDisk(t *testing.T) {
	var out strings.Builder

	recorder := NewRecorder(filepath.Join(os.DevNull, "a", "daemon.log"), &out)
	fmt.Fprintln(recorder, "server started")
	recorder.Close(nil)

	if got := out.String(); got != "server started\n" {
		t.Errorf("standard error = %q, want the line", got)
	}
}

func TestBlockedOutputStallsNothing(t *testing.T) {
	path := LogPath(t.TempDir())

	synctest.Test(t, func(t *testing.T) {
		journal, stderr := io.Pipe()
		recorder := NewRecorder(path, stderr)

		for _, line := range []string{"first", "second", strings.Repeat("x", maxPending)} {
			fmt.Fprintln(recorder, line)
		}

		recorder.Close(nil)

		if stored, err := os.ReadFile(path); !strings.Contains(string(stored), "second") {
			t.Errorf("the log file has %q (%v), want the lines", stored, err)
		}

		const want = "first\nsecond\nclusterd: 1 lines were lost: standard error is too slow\n"

		got := make([]byte, len(want))
		if _, err := io.ReadFull(journal, got); err != nil || string(got) != want {
			t.Errorf("standard error = %q (%v), want %q", got, err, want)
		}
	})
}

// A file is in the place of the log's directory until the backlog is full.
func TestLogStartsAfterLongFailure(t *testing.T) {
	path := LogPath(t.TempDir())
	if err := os.WriteFile(filepath.Dir(path), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	synctest.Test(t, func(t *testing.T) {
		recorder := NewRecorder(path, io.Discard)
		defer recorder.Close(nil)

		fmt.Fprintln(recorder, strings.Repeat("x", maxPending-1))
		synctest.Wait()

		if err := os.Remove(filepath.Dir(path)); err != nil {
			t.Fatal(err)
		}

		fmt.Fprintln(recorder, "the disk works again")
		synctest.Wait()

		if _, err := os.Stat(path); err != nil {
			t.Errorf("got %v, want a log", err)
		}
	})
}
