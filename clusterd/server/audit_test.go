package server

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestAuditLogRotation checks that each line is a JSON object, that full files are kept next to
// the current one, and that only the owner can read them.
func TestAuditLogRotation(t *testing.T) {
	path := filepath.Join(t.TempDir(), "deep", "audit.log")

	a := openAudit(path, "s1", hclog.NewNullLogger())
	a.file.MaxSize = 1
	reason := strings.Repeat("x", 1<<18)
	for range 9 {
		// A full file is named after the current millisecond, and would replace another one of that name.
		time.Sleep(time.Millisecond)

		a.Record(apiserver.AuditEntry{
			At:      api.Now(),
			Who:     "user:ci",
			Verb:    api.VerbWrite,
			Outcome: apiserver.OutcomeDone,
			Reason:  reason,
		})
	}

	if err := a.Close(); err != nil {
		t.Fatal(err)
	}

	files, err := filepath.Glob(filepath.Join(filepath.Dir(path), "audit*.log"))
	if err != nil || len(files) != 3 {
		t.Fatalf("got the files %v (%v), want 3", files, err)
	}

	lines := 0
	for _, f := range files {
		if fi, err := os.Stat(f); err != nil || fi.Mode().Perm() != 0o600 || fi.Size() > 1<<20 {
			t.Errorf("%s: got %+v, %v; want mode 0600 and at most 1 MiB", f, fi, err)
		}

		b, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}

		for line := range bytes.Lines(b) {
			var e struct{ Who, Verb, Outcome, Server string }
			err := json.Unmarshal(line, &e)
			if err != nil || e.Who != "user:ci" || e.Verb != "write" || e.Outcome != "done" || e.Server != "s1" {
				t.Errorf("got the entry %+v, %v; want a completed write of user:ci on s1", e, err)
			}

			lines++
		}
	}

	if lines != 9 {
		t.Errorf("got %d lines, want 9", lines)
	}
}

// TestAuditLogWriteFailure checks that the server logs a failure once, and once that writing
// works again.
func TestAuditLogWriteFailure(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "log")
	if err := os.WriteFile(dir, nil, 0o600); err != nil { // a file instead of the directory
		t.Fatal(err)
	}

	var log bytes.Buffer
	a := openAudit(filepath.Join(dir, "audit.log"), "s1", hclog.New(&hclog.LoggerOptions{Output: &log}))
	a.Record(apiserver.AuditEntry{})
	a.Record(apiserver.AuditEntry{})

	if n := strings.Count(log.String(), "audit log write failed"); n != 1 {
		t.Errorf("logged %d times, want once: %s", n, &log)
	}

	if err := os.Remove(dir); err != nil {
		t.Fatal(err)
	}

	a.Record(apiserver.AuditEntry{})

	if !strings.Contains(log.String(), "audit log works again") {
		t.Errorf("got the log %q, want a line that the audit log works again", &log)
	}

	if err := a.Close(); err != nil {
		t.Error(err)
	}
}

func TestAuditLogPath(t *testing.T) {
	for set, want := range map[string]string{"": "/d/audit.log", AuditOff: "", "/var/log/a": "/var/log/a"} {
		t.Run("--audit-log="+set, func(t *testing.T) {
			cfg, err := Config{DataDir: "/d", Name: "s1", AuditLog: set}.withDefaults()
			if err != nil || cfg.AuditLog != want {
				t.Errorf("AuditLog %q: got %q, %v; want %q", set, cfg.AuditLog, err, want)
			}
		})
	}

	if openAudit("", "s1", hclog.NewNullLogger()) != nil {
		t.Error("openAudit returns a log for an empty path")
	}
}

func TestExcessEntriesHaveTheirOwnFile(t *testing.T) {
	dir := t.TempDir()
	a := openAudit(filepath.Join(dir, auditFile), "s1", hclog.NewNullLogger())
	a.Record(apiserver.AuditEntry{Name: "kept"})
	a.Record(apiserver.AuditEntry{Name: "flood", IsExcess: true})

	if err := a.Close(); err != nil {
		t.Fatal(err)
	}

	for file, want := range map[string]string{"audit.log": "kept", "audit.excess.log": "flood"} {
		got, err := os.ReadFile(filepath.Join(dir, file))
		if err != nil || bytes.Count(got, []byte("\n")) != 1 || !bytes.Contains(got, []byte(want)) {
			t.Errorf("%s: got %s (%v), want only the entry %q", file, got, err, want)
		}
	}
}
