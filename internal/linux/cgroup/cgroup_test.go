package cgroup

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// TestLimitMemory checks the files with the limit of memory and swap, for both cgroup versions.
func TestLimitMemory(t *testing.T) {
	for name, files := range map[string]map[string]string{
		"version 1": {
			"memory/pods/a/memory.limit_in_bytes":       "4096",
			"memory/pods/a/memory.memsw.limit_in_bytes": "4096",
		},
		"version 2": {"pods/a/memory.max": "4096", "pods/a/memory.swap.max": "0"},
	} {
		root := t.TempDir()
		for path := range files {
			err := errors.Join(os.MkdirAll(filepath.Dir(filepath.Join(root, path)), 0o755),
				os.WriteFile(filepath.Join(root, path), []byte("max"), 0o600))
			if err != nil {
				t.Fatal(err)
			}
		}

		if err := LimitMemory(root, "/pods/a", "4096", true); err != nil {
			t.Error(name, err)
		}

		for path, want := range files {
			if b, err := os.ReadFile(filepath.Join(root, path)); string(b) != want {
				t.Errorf("%s: %s has %q, want %s: %v", name, path, b, want, err)
			}
		}
	}
}

// TestHasOOMKill checks both cgroup versions.
func TestHasOOMKill(t *testing.T) {
	for _, path := range []string{"memory/pods/a/memory.oom_control", "pods/a/memory.events"} {
		for kills, want := range map[string]bool{"0": false, "2": true} {
			root := t.TempDir()
			file := filepath.Join(root, path)

			err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755),
				os.WriteFile(file, []byte("under_oom 0\noom_kill "+kills+"\n"), 0o600))
			if err != nil {
				t.Fatal(err)
			}

			if got := HasOOMKill(root, "/pods/a"); got != want {
				t.Errorf("%s with %s kills: got %t", path, kills, got)
			}
		}
	}
}

// Missing cgroup controllers are reported, for both cgroup versions.
func TestCheck(t *testing.T) {
	for name, tc := range map[string]struct {
		files map[string]string
		lacks string
	}{
		"version 2": {files: map[string]string{"cgroup.controllers": "cpuset cpu io memory pids\n"}},
		"version 2 without pids": {
			files: map[string]string{"cgroup.controllers": "cpuset cpu io memory\n"},
			lacks: ": pids;",
		},
		"version 1": {
			files: map[string]string{
				"cpu/cgroup.procs":           "",
				"memory/cgroup.procs":        "",
				"pids/cgroup.procs":          "",
				"unified/cgroup.controllers": "",
			},
		},
		"version 1 without two": {
			files: map[string]string{"cpu/cgroup.procs": "", "unified/cgroup.controllers": "memory pids"},
			lacks: ": memory, pids;",
		},
		"a directory and no mount": {
			files: map[string]string{"cpu/cgroup.procs": "", "memory/cgroup.procs": "", "pids/README": ""},
			lacks: ": pids;",
		},
		"nothing is mounted at all": {lacks: ": cpu, memory, pids;"},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			for path, text := range tc.files {
				if err := os.MkdirAll(filepath.Dir(filepath.Join(root, path)), 0o755); err != nil {
					t.Fatal(err)
				}

				if err := os.WriteFile(filepath.Join(root, path), []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}

			err := Check(root)
			if got := err == nil; got != (tc.lacks == "") || err != nil && !strings.Contains(err.Error(), tc.lacks) {
				t.Errorf("got %v", err)
			}
		})
	}
}

// With version 2, all parents pass the memory controller on. The group itself must not, because it
// could then have no processes.
func TestEnterUnified(t *testing.T) {
	root := t.TempDir()
	if err := os.WriteFile(filepath.Join(root, "cgroup.controllers"), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	if err := Enter(root, "/w1/edge"); err != nil {
		t.Fatal(err)
	}

	for file, want := range map[string]string{
		"cgroup.subtree_control": "+memory", "w1/cgroup.subtree_control": "+memory",
		"w1/edge/cgroup.subtree_control": "", "w1/edge/cgroup.procs": strconv.Itoa(os.Getpid()),
	} {
		if got, _ := os.ReadFile(filepath.Join(root, file)); string(got) != want {
			t.Errorf("%s has %q, want %q", file, got, want)
		}
	}
}

func TestOpenSocketMemory(t *testing.T) {
	root := t.TempDir()

	err := os.WriteFile(filepath.Join(root, "memory.stat"), []byte("anon 1\nsock 4096\nshmem 2\n"), 0o600)
	if err != nil {
		t.Fatal(err)
	}

	if read := OpenSocketMemory(root, ""); read() != 4096 || OpenSocketMemory(root, "missing")() != 0 {
		t.Errorf("got %d, want 4096, and 0 without the file", read())
	}
}
