//go:build linux

package machinetest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/userns"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func formatGPUApp(name, more string) string {
	return fmt.Sprintf(`
resource "clusterd_app" %[1]q {
  name    = %[1]q
  image   = "nginx:1.0"
  command = ["sleep", "infinity"]
  cpu     = "10m"
  devices = { "nvidia.com/gpu" = 1 }
  env     = { NVIDIA_VISIBLE_DEVICES = "all" }
  update  = { healthy_for = "0s" }
  stop    = { grace_period = "0s" }
  %[2]s
}
`, name, more)
}

// cdiHook does what NVIDIA's hook does: it reads the container's spec, and writes into its root file system.
const cdiHook = `#!/bin/sh -e
bundle=$(sed 's/.*"bundle":"\([^"]*\)".*/\1/')
grep -q '"root"' "$bundle/config.json"
ln -s "${3%::*}" "$bundle/rootfs${3#*::}"
`

// installGPUDriver returns a directory with the files of an imitated driver, and its CDI file. Only root can open the
// device files. Their major number is reserved for local use, so an open that is permitted fails with ENXIO.
func installGPUDriver(t *testing.T) (dir string, cdiFile []byte) {
	// The hook runs as root of the pod, who may be unable to enter the parents of t.TempDir.
	dir, err := os.MkdirTemp("/var/tmp", "clusterd-gpus") //nolint:usetesting // other users must reach it
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { _ = os.RemoveAll(dir) })

	spec, err := os.ReadFile("testdata/nvidia-cdi.yaml")

	err = errors.Join(err,
		os.Chmod(dir, 0o755),
		os.WriteFile(filepath.Join(dir, "nvidia-cdi-hook"), []byte(cdiHook), 0o755),
		os.WriteFile(filepath.Join(dir, "libcuda.so.570.86"), []byte("library\n"), 0o644))

	for i, name := range []string{"nvidia0", "nvidia1", "renderD128", "renderD129", "nvidiactl", "nvidia-uvm"} {
		err = errors.Join(err, unix.Mknod(filepath.Join(dir, name), unix.S_IFCHR|0o660, int(unix.Mkdev(60, uint32(i)))))
	}

	if err != nil {
		t.Fatal(err)
	}

	return dir, []byte(strings.ReplaceAll(string(spec), "DIR", dir))
}

// waitForGPU returns the name of the only GPU of an app, once its pod can open it and has the rest of the driver.
func (c *cluster) waitForGPU(t *testing.T, app string) (file string) {
	t.Helper()

	const script = `echo $NVIDIA_VISIBLE_DEVICES /dev/nvidia[0-9]; cat /usr/lib/x86_64-linux-gnu/libcuda.so.1
		cat /dev/nvidia* /dev/dri/* 2>&1 | grep -c 'No such device or address'`

	want := regexp.MustCompile(`void /dev/(nvidia\d)\nlibrary\n4\n$`)

	testkit.EventuallyNoError(t, app+" has one GPU", func() error {
		out := c.try("exec", "app/"+app, "--", "sh", "-c", script)

		match := want.FindStringSubmatch(out)
		if match == nil {
			return errors.New(out)
		}

		file = match[1]

		return nil
	})

	return file
}

// TestGPUs gives two GPUs to real containers, with and without a user namespace.
func TestGPUs(t *testing.T) {
	t.Parallel()

	driver, spec := installGPUDriver(t)
	c := startClusterWith(t, "gpus", 1, 1, "--gpus", "3")
	c.waitForOutput(t, "0/3 nvidia.com/gpu", "top", "nodes")

	cdiFile := filepath.Join("/var/lib/clusterd/dev", c.name, "w1/cdi/nvidia.yaml")
	requireNoError(t, os.Remove(filepath.Join(filepath.Dir(cdiFile), "imitated.json")))
	requireNoError(t, os.WriteFile(cdiFile, spec, 0o644))
	requireNoError(t, c.put("/v1/namespaces/default", `{"spec":{"allow":{"host_users":true}}}`))
	c.loadImages(t, "nginx-1.0")
	c.waitForOutput(t, "0/2 nvidia.com/gpu", "top", "nodes")

	first := formatGPUApp("a", `security = { user = "1234", read_only_root = true }`)
	others := formatGPUApp("b", "host_users = true") +
		formatGPUApp("c", "wait = false\n depends_on = [clusterd_app.a, clusterd_app.b]")

	m := c.terraform(t, first+others)
	m.apply(t)

	requireDifferentGPUs := func() {
		t.Helper()

		if a, b := c.waitForGPU(t, "a"), c.waitForGPU(t, "b"); a == b {
			t.Fatalf("both apps have %s", a)
		}

		testkit.Eventually(t, "the third app is told why it waits", func() bool {
			return strings.Contains(joinLines(c.try("why", "app/c")), "has 0 nvidia.com/gpu free (1 needed)")
		})
	}
	requireText := func(got, want string) {
		t.Helper()

		if !strings.Contains(joinLines(got), want) {
			t.Fatalf("got\n%s\nwant %q", got, want)
		}
	}

	requireDifferentGPUs()
	requireText(c.must(t, "exec", "app/a", "--", "cat", "/proc/self/uid_map"), fmt.Sprint(userns.Size))
	requireText(c.must(t, "top", "nodes"), "2/2 nvidia.com/gpu")
	requireText(c.must(t, "job", "run", "app/a", "--no-devices", "--", "sh", "-c", "echo /dev/nvi*"), "/dev/nvi*")

	m.write(t, strings.Replace(first, "nvidia.com/", "nvidia/", 1)+others)
	requireText(m.must(t, "plan", "-no-color"), "has nvidia/gpu (the nodes have nvidia.com/gpu)")

	t.Log("kill -9 of the agent, and a release of the app with the second GPU")

	// An agent that has forgotten who has the first GPU would give that one to the new pod.
	released, kept := "a", "b"
	if c.waitForGPU(t, "a") == "nvidia0" {
		released, kept = "b", "a"
	}

	before := c.pids(t, kept)

	c.killAgent(t, "w1")
	requireDifferentGPUs()
	c.waitForReadyNodes(t)

	name := fmt.Sprintf("name    = %q", released)
	m.write(t, strings.Replace(first+others, name, name+"\n hostname = \"second\"", 1))
	requireText(m.apply(t), "The old pod stops first")
	requireDifferentGPUs()

	if after := c.pids(t, kept); fmt.Sprint(after) != fmt.Sprint(before) {
		t.Errorf("process and restarts of %s are %v, were %v", kept, after, before)
	}

	t.Log("a reboot, after which the CDI file comes late")

	// If the node is declared dead meanwhile, its pods are replaced, and the third app has waited longest.
	c.must(t, "scale", "c", "0")
	c.must(t, "dev", "node", "stop", "w1", "--name", c.name)
	requireNoError(t, os.Remove(cdiFile))
	c.must(t, "dev", "node", "start", "w1", "--name", c.name)
	testkit.Eventually(t, "an app says that it lacks its GPU", func() bool {
		return strings.Contains(c.try("why", "app/a"), "nvidia.com/gpu")
	})
	requireNoError(t, os.WriteFile(cdiFile, spec, 0o644))
	c.waitForGPU(t, "a")
	c.waitForGPU(t, "b")
	m.apply(t)
	requireDifferentGPUs()

	t.Log("a GPU vanishes")

	remaining := c.waitForGPU(t, "b")
	requireNoError(t, os.Remove(filepath.Join(driver, c.waitForGPU(t, "a"))))
	c.waitForOutput(t, "1/1 nvidia.com/gpu", "top", "nodes")
	c.waitForOutput(t, "has vanished", "events")
	requireText(c.must(t, "describe", "node", "w1"), "which does not exist")

	if got := c.waitForGPU(t, "b"); got != remaining {
		t.Errorf("b has %s, had %s", got, remaining)
	}
}

func requireNoError(t testing.TB, err error) {
	t.Helper()

	if err != nil {
		t.Fatal(err)
	}
}
