//go:build unix

package sshdial

import (
	"io"
	"os"
	"strings"
	"testing"
)

func TestRetriesStayBelowTheLimitOfUFW(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	t.Setenv("XDG_CACHE_HOME", dir)

	script := "#!/bin/sh\necho >>$0.log; echo Connection refused >&2; exit 255"
	if err := os.WriteFile(dir+"/ssh", []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}

	var d Dialer

	for range 10 {
		conn, err := d.Dial(Address{host: "m1"})
		if err == nil {
			_, err = io.ReadAll(conn)
			conn.Close()
		}

		if err == nil || !strings.Contains(err.Error(), "Connection refused") {
			t.Fatalf("got %v, want the message of ssh", err)
		}
	}

	if calls, _ := os.ReadFile(dir + "/ssh.log"); len(calls) != 2 {
		t.Errorf("got %d attempts, want 2", len(calls))
	}
}
