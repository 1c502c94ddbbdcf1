//go:build linux

package containerd

import (
	"os"
	"os/exec"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/detached"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// ForgetProcess makes the runtime ask the shim of a container again, like a new agent would.
func (r *Runtime) ForgetProcess(id string) { r.running.forget(id) }

func TestProcessIsKnownUntilItEnds(t *testing.T) {
	child := exec.CommandContext(t.Context(), "sleep", "600")
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { _ = child.Wait() })

	var running runningProcesses
	running.update(runtime.Status{ID: "main", State: runtime.Running, PID: child.Process.Pid})

	if status, ok := running.find("main"); !ok || status.PID != child.Process.Pid {
		t.Fatalf("got %+v (%t), want the process %d", status, ok, child.Process.Pid)
	}

	if err := child.Process.Kill(); err != nil {
		t.Fatal(err)
	}

	testkit.Eventually(t, "a process whose parent has not collected it counts as ended", func() bool {
		_, ok := running.find("main")
		return !ok
	})
}

func TestLaterProcessWithTheSamePIDIsNotKnown(t *testing.T) {
	earlier, err := detached.Identify(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}

	earlier.Start--

	var running runningProcesses
	running.byID.Store("main", runningProcess{status: runtime.Status{PID: os.Getpid()}, identity: earlier})

	if status, ok := running.find("main"); ok {
		t.Errorf("got %+v, want no process", status)
	}
}
