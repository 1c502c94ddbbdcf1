//go:build linux

package supervisor

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// startShim starts a process that the supervisor takes for the shim of a pod, and returns its ID.
func startShim(t *testing.T, s *Supervisor) string {
	t.Helper()

	s.cfg.Shim = filepath.Join(t.TempDir(), "test-shim")

	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	if err := os.Symlink(self, s.cfg.Shim); err != nil {
		t.Fatal(err)
	}

	shim := exec.Command(s.cfg.Shim, "test-shim")
	if err := shim.Start(); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		_ = shim.Process.Kill()
		_ = shim.Wait()
	})

	// Until the new program has started, the process has no command line.
	testkit.Eventually(t, "the shim runs", func() bool {
		shims, err := s.findMonitors()
		return err == nil && len(shims) > 0
	})

	return strconv.Itoa(shim.Process.Pid)
}

// clean must not remove the mounts and the network of running pods.
func TestCleanRefusesWhilePodsRun(t *testing.T) {
	s := newTestSupervisor(t, JoinConfig{})
	s.cfg.Cgroup = "/clusterd-test-none"
	pid := startShim(t, s)

	err := s.Clean(t.Context())
	if err == nil || !strings.Contains(err.Error(), pid) || !strings.Contains(err.Error(), "stop-pods") {
		t.Errorf("error = %v, want one with process %s and stop-pods", err, pid)
	}

	if _, err := os.Stat(s.cfg.RunDir); err != nil {
		t.Errorf("clean has removed the run directory: %v", err)
	}

	mustAcquire(t, s.lock)

	if err := s.Clean(t.Context()); err == nil || !strings.Contains(err.Error(), "nodeagent is still running") {
		t.Errorf("error while the supervisor runs = %v, want that it is still running", err)
	}
}
