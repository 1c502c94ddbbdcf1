package cli

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// TestBrowserKeepsRunning checks that Ctrl+C in the terminal does not reach a browser that the console has
// started.
func TestBrowserKeepsRunning(t *testing.T) {
	dir := t.TempDir()
	pipe := filepath.Join(dir, "started")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}

	err := os.WriteFile(
		filepath.Join(dir, "xdg-open"),
		[]byte("#!/bin/sh\nread -r _ _ _ _ group session _ </proc/$$/stat\necho $$ $group $session $1 >"+pipe+"\n"),
		0o700,
	)
	if err != nil {
		t.Fatal(err)
	}

	t.Setenv("PATH", dir)

	if err := StartBrowser("http://127.0.0.1:7440/#code"); err != nil {
		t.Fatal(err)
	}

	b, err := os.ReadFile(pipe) // blocks until the browser has started
	if err != nil {
		t.Fatal(err)
	}

	f := strings.Fields(string(b))
	if len(f) != 4 || f[1] != f[0] || f[2] != f[0] || f[3] != "http://127.0.0.1:7440/#code" {
		t.Errorf("process, group, session and link of the browser = %q, want three equal IDs and the link", f)
	}
}
