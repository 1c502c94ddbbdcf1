package cgroup

import (
	"os"
	"path/filepath"
	"slices"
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
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			for path := range files {
				createFile(t, filepath.Join(root, path), "max")
			}

			if err := LimitMemory(root, "/pods/a", "4096", ForbidSwap); err != nil {
				t.Fatal(err)
			}

			for path, want := range files {
				if got, err := os.ReadFile(filepath.Join(root, path)); string(got) != want {
					t.Errorf("%s has %q (%v), want %q", path, got, err, want)
				}
			}
		})
	}
}

func createFile(t *testing.T, path, text string) {
	t.Helper()

	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}

	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// Remove finds a group in every hierarchy of version 1. In version 2, it does not mistake other groups
// for hierarchies.
func TestRemove(t *testing.T) {
	for name, tc := range map[string]struct {
		marker  string
		removed []string
		kept    []string
	}{
		"version 1": {
			marker:  "cpu/cgroup.procs",
			removed: []string{"cpu/w1", "cpu/w1/pod", "memory/w1"},
			kept:    []string{"cpu/w2"},
		},
		"version 2": {
			marker:  "cgroup.controllers",
			removed: []string{"w1", "w1/pod", "w1/pod/main"},
			kept:    []string{"w2", "system.slice/w1"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			createFile(t, filepath.Join(root, tc.marker), "")

			dirs := slices.Concat(tc.removed, tc.kept)
			for _, dir := range dirs {
				if err := os.MkdirAll(filepath.Join(root, dir), 0o755); err != nil {
					t.Fatal(err)
				}
			}

			if got, err := Remove(root, "/w1"); err != nil || got != len(tc.removed) {
				t.Errorf("removed %d directories (%v), want %d", got, err, len(tc.removed))
			}

			for _, dir := range dirs {
				if got, want := exists(filepath.Join(root, dir)), slices.Contains(tc.kept, dir); got != want {
					t.Errorf("%s exists: got %t, want %t", dir, got, want)
				}
			}
		})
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
				createFile(t, filepath.Join(root, path), text)
			}

			switch err := Check(root); {
			case tc.lacks == "" && err != nil:
				t.Errorf("got %v, want no error", err)
			case tc.lacks != "" && (err == nil || !strings.Contains(err.Error(), tc.lacks)):
				t.Errorf("got %v, want an error with %q", err, tc.lacks)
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

func TestHasChildren(t *testing.T) {
	root := t.TempDir()
	createFile(t, filepath.Join(root, "cpu/a/cgroup.procs"), "")
	createFile(t, filepath.Join(root, "pids/a/b/cgroup.procs"), "")

	for group, want := range map[string]bool{"/a": true, "/a/b": false, "/missing": false} {
		if got := HasChildren(root, group); got != want {
			t.Errorf("%s: got %t, want %t", group, got, want)
		}
	}
}
