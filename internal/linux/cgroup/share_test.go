package cgroup

import (
	"os"
	"path/filepath"
	"testing"
)

func TestWeightsOfVersion2AreProportional(t *testing.T) {
	root := t.TempDir()
	file := filepath.Join(root, "a/cpu.weight")
	createFile(t, filepath.Join(root, "cgroup.controllers"), "cpu")
	createFile(t, file, "100")

	for milliCPU, want := range map[int64]string{1: "1", 20: "2", 250: "25", 64_000: "6400", 256_000: "10000"} {
		if err := WeighCPU(root, "/a", milliCPU); err != nil {
			t.Fatal(err)
		}

		if got, err := os.ReadFile(file); string(got) != want {
			t.Errorf("%dm: got %q (%v), want %s", milliCPU, got, err, want)
		}
	}
}

func TestLowerMemoryLimitKillsNothing(t *testing.T) {
	for used, want := range map[string]string{"8192\n": "max", "1024\n": "4096"} {
		root := t.TempDir()
		createFile(t, filepath.Join(root, "a/memory.current"), used)
		createFile(t, filepath.Join(root, "a/memory.max"), "max")

		if err := LimitMemoryIfUnused(root, "/a", 4096, IgnoreSwap); err != nil {
			t.Fatal(err)
		}

		if got, err := os.ReadFile(filepath.Join(root, "a/memory.max")); string(got) != want {
			t.Errorf("with %q in use: got %q (%v), want %s", used, got, err, want)
		}
	}
}

func TestLimitProcesses(t *testing.T) {
	for file, marker := range map[string]string{"a/pids.max": "cgroup.controllers", "pids/a/pids.max": "pids/tasks"} {
		root := t.TempDir()
		createFile(t, filepath.Join(root, marker), "pids")
		createFile(t, filepath.Join(root, file), "max")

		if err := LimitProcesses(root, "/a", 6000); err != nil {
			t.Fatal(err)
		}

		if got, err := os.ReadFile(filepath.Join(root, file)); string(got) != "6000" {
			t.Errorf("%s: got %q (%v), want 6000", file, got, err)
		}
	}
}
