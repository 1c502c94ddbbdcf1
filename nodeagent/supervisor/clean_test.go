//go:build linux

package supervisor

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// clean must not remove the mounts and the network of running pods.
func TestCleanRefusesWhilePodsRun(t *testing.T) {
	dir := t.TempDir()
	s := &settings{
		RunDir: filepath.Join(dir, "run"),
		Shim:   filepath.Join(dir, "test-shim"),
		Cgroup: "/clusterd-test-none",
	}
	if err := os.MkdirAll(s.RunDir, 0o755); err != nil {
		t.Fatal(err)
	}

	sleep, err := exec.LookPath("sleep")
	if err == nil {
		err = os.Symlink(sleep, s.Shim)
	}

	if err != nil {
		t.Fatal(err)
	}

	shim := exec.Command(s.Shim, "60")
	if err := shim.Start(); err != nil {
		t.Fatal(err)
	}

	defer shim.Wait()
	defer shim.Process.Kill()

	err = s.clean()
	if err == nil || !strings.Contains(err.Error(), strconv.Itoa(shim.Process.Pid)) ||
		!strings.Contains(err.Error(), "stop-pods") {
		t.Errorf("got %v", err)
	}

	if _, err := os.Stat(s.RunDir); err != nil {
		t.Errorf("clean has removed the run directory: %v", err)
	}

	lock, err := s.lock()
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()

	if err := s.clean(); err == nil || !strings.Contains(err.Error(), "nodeagent is still running") {
		t.Errorf("while the agent runs: %v", err)
	}
}
