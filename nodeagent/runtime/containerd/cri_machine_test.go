//go:build linux && !short

package containerd_test

import (
	"archive/tar"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
	criapi "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/detached"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/runtimetest"
)

// TestCRIConformance has one runtime, which the parts use in turns. make soak runs all parts.
func TestCRIConformance(t *testing.T) {
	idle := make(chan *criNode, 1)
	idle <- newCRINode(t)

	parts := runtimetest.Short
	if testkit.IsLong {
		parts = nil
	}

	runtimetest.Run(t, func(t *testing.T) *runtimetest.Node {
		n := <-idle
		t.Cleanup(func() { idle <- n })

		return n.newNode(t)
	}, parts...)
}

// TestCRI checks what the agent adds to a CRI runtime.
func TestCRI(t *testing.T) {
	n := newCRINode(t)

	for name, test := range map[string]func(*criNode, *testing.T){
		"killed keeper":     (*criNode).testKilledKeeper,
		"hostile container": (*criNode).testHostileContainer,
		"disk":              (*criNode).testDisk,
		"limits":            (*criNode).testLimits,
	} {
		t.Run(name, func(t *testing.T) {
			defer n.removeAll(t)

			test(n, t)
		})
	}
}

// A container does not outlive its keeper, even while the runtime is down. If the runtime loses its exit code
// then, that is unknown.
func (n *criNode) testKilledKeeper(t *testing.T) {
	c := n.container(t, "unkept", "ignore-term", "forever")
	pid := n.start(t, c).PID

	n.crash(t, func() {
		must(t, syscall.Kill(n.listKeepers()[0], syscall.SIGKILL))

		testkit.Eventually(t, "the container is killed", func() bool {
			_, err := detached.Identify(pid)
			return errors.Is(err, detached.ErrExited)
		})
	})

	if exit := n.exit(t, c.ID); exit.Code != 137 && exit != (runtime.Exit{Unknown: true}) {
		t.Errorf("got the exit %+v, want code 137, or an unknown one", exit)
	}
}

// Files of an image or a volume give a container nothing, and neither does its launcher. No file of the node
// has its secrets, and the runtime's copy of its image goes with the image.
func (n *criNode) testHostileContainer(t *testing.T) {
	const secret = "correct-horse"

	volume := t.TempDir()
	must(t, errors.Join(
		unix.Mknod(volume+"/zero", unix.S_IFCHR, int(unix.Mkdev(1, 5))),
		os.Chmod(volume+"/zero", 0o666),
		os.Chmod(volume, 0o777),
		os.Mkdir(volume+"/inner", 0o755),
	))

	device := entry{Header: tar.Header{Name: "zero", Typeflag: tar.TypeChar, Mode: 0o666, Devmajor: 1, Devminor: 5}}

	c := n.container(t, "hostile", "id", "rights", "open=/zero", "open=/data/zero", "write=/data/inner/new",
		"open=/.clusterd-sockets/first", "write=/.clusterd-sockets/new", "listen="+secret)
	c.Image = n.asPod(t).importImage("7:8", device)
	c.Env = []string{"PASSWORD=" + secret}
	c.Security = runtime.Security{Capabilities: []string{"NET_ADMIN"}, Ambient: []string{"NET_ADMIN"}}
	c.Mounts = []runtime.Mount{
		{Source: volume, Target: "/data/inner"},
		{Source: volume, Target: "/data", ReadOnly: true},
	}

	restricted := c
	restricted.Security.ForbidsRoot = true

	if err := n.Create(t.Context(), restricted); !strings.Contains(fmt.Sprint(err), `inside the mount "/data"`) {
		t.Errorf("got %v, want a refusal of the inner mount, which could replace the launcher", err)
	}

	want := "7:8\n1000 1000 1 2\nopen /zero: permission denied\nopen /data/zero: permission denied\n" +
		"open /.clusterd-sockets/first: no such file or directory\nopen /.clusterd-sockets/new: read-only file system\n"
	if got := n.run(t, c); got != want {
		t.Errorf("got %q, want %q", got, want)
	}

	if out, _ := exec.Command("grep", "-rl", secret, n.config.DataDir, n.config.RunDir).Output(); len(out) > 0 {
		t.Errorf("these files have a secret:\n%s", out)
	}

	before := n.countImages(t)
	must(t, errors.Join(n.Remove(t.Context(), c.ID), n.RemoveImage(t.Context(), c.Image)))

	if got := n.countImages(t); got != before-1 {
		t.Errorf("after the removal of an image, the runtime has %d, want %d", got, before-1)
	}
}

func (n *criNode) countImages(t *testing.T) int {
	t.Helper()

	reply, err := n.images.ListImages(t.Context(), &criapi.ListImagesRequest{})
	must(t, err)

	return len(reply.GetImages())
}

// The node watches the disk of the runtime, so that it can kill a container that fills it.
func (n *criNode) testDisk(t *testing.T) {
	must(t, n.Verify(t.Context()))

	if disk, err := n.ReadLayersDisk(); err != nil || disk.Size == 0 || disk.Free > disk.Size {
		t.Errorf("got %+v (%v), want the size of a disk", disk, err)
	}
}

// A container has its OOM score, and its pod its limits.
func (n *criNode) testLimits(t *testing.T) {
	c := n.container(t, "limited", "file=/proc/self/oom_score_adj", "print=ready", "forever")
	c.Memory = 512 << 20
	c.PodCPU = 250
	c.PodMemoryLimit = 600 << 20

	n.start(t, c)

	p := n.asPod(t)
	p.waitFor(c, "ready")

	if got, want := p.output(c), "700\nready\n"; got != want {
		t.Errorf("got %q, want %q, the OOM score for a quarter of the memory", got, want)
	}

	group := runtime.Container{Pod: c.Pod}
	if got := p.cgroupFile(group, "memory", "memory.limit_in_bytes", "memory.max"); got != "629145600" {
		t.Errorf("memory limit of the pod = %s, want 629145600", got)
	}

	if got := p.cgroupFile(group, "cpu", "cpu.shares", "cpu.weight"); got != "256" && got != "25" {
		t.Errorf("CPU share of the pod = %s, want 256, or a weight of 25", got)
	}
}
