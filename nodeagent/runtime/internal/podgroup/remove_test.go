//go:build linux

package podgroup

import (
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestRemoveKillsForgottenContainers(t *testing.T) {
	testkit.Require(t, testkit.Root)

	pod := "/clusterd-test-" + rand.Text()

	dir := filepath.Join(cgroup.Root, "pids", pod, "container")
	if cgroup.IsUnified(cgroup.Root) {
		dir = filepath.Join(cgroup.Root, pod, "container")
	}

	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}

	forgotten := exec.CommandContext(t.Context(), "sleep", "1h")
	if err := forgotten.Start(); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		_ = forgotten.Wait() // reports the signal
		_, _ = cgroup.Remove(cgroup.Root, pod)
	})

	if err := os.WriteFile(dir+"/cgroup.procs", []byte(strconv.Itoa(forgotten.Process.Pid)), 0); err != nil {
		t.Fatal(err)
	}

	testkit.EventuallyNoError(t, "the cgroup of the pod is removed", func() error { return Remove(pod) })
}
