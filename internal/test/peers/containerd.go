//go:build linux

package main

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/containerd/containerd/api/types/runc/options"
	containerd "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/contrib/seccomp"
	"github.com/containerd/containerd/v2/pkg/cio"
	"github.com/containerd/containerd/v2/pkg/oci"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

const (
	containerdSocket = "/run/containerd/containerd.sock"
	pauseImage       = "docker.io/library/pause:1"
)

// containerdConfig needs the directory of a machine, the pause image, the directory of the CNI plugins, and runc.
const containerdConfig = `version = 3
root = "%[1]s/containerd"
imports = []

[plugins."io.containerd.internal.v1.opt"]
  path = "%[1]s/opt"
[plugins."io.containerd.cri.v1.images".pinned_images]
  sandbox = %[2]q
[plugins."io.containerd.cri.v1.runtime"]
  restrict_oom_score_adj = true # works without CAP_SYS_RESOURCE
[plugins."io.containerd.cri.v1.runtime".cni]
  conf_dir = "%[1]s/cni"
  bin_dirs = [%[3]q]
[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc]
  runtime_type = "io.containerd.runc.v2"
  options = { BinaryName = %[4]q }
`

// startContainerd starts the containerd from the directory of Kubernetes, and waits for its socket.
func (l *lab) startContainerd(ctx context.Context, m *machine) error {
	file := filepath.Join(m.Dir, "containerd.toml")

	text := fmt.Appendf(nil, containerdConfig, m.Dir, pauseImage, l.kubernetes, l.runc())
	if err := os.WriteFile(file, text, 0o600); err != nil {
		return err
	}

	if err := m.start(filepath.Join(l.kubernetes, "containerd"), "--config", file); err != nil {
		return err
	}

	return retry(ctx, "containerd listens", func() error {
		_, err := os.Stat(m.resolve(containerdSocket))
		return err
	})
}

func openContainerd(m *machine, namespace string) (*containerd.Client, error) {
	return containerd.New(m.resolve(containerdSocket), containerd.WithDefaultNamespace(namespace))
}

// importImages imports and unpacks archives of images.
func importImages(ctx context.Context, m *machine, namespace string, archives []string) error {
	client, err := openContainerd(m, namespace)
	if err != nil {
		return err
	}
	defer client.Close()

	for _, archive := range archives {
		if err := importImage(ctx, client, archive); err != nil {
			return fmt.Errorf("import %s on %s: %w", archive, m.Hostname, err)
		}
	}

	return nil
}

func importImage(ctx context.Context, client *containerd.Client, archive string) error {
	file, err := os.Open(archive)
	if err != nil {
		return err
	}
	defer file.Close()

	images, err := client.Import(ctx, file)
	if err != nil {
		return err
	}

	return containerd.NewImage(client, images[0]).Unpack(ctx, "")
}

// pauseSource is the program that holds the namespaces of a pod in Kubernetes. Like the original, it is
// written in C: with Go's runtime, each pod would need more memory.
const pauseSource = `#include <signal.h>
#include <unistd.h>

static void end(int number) { _exit(0); }

int main(void) {
	signal(SIGTERM, end);
	signal(SIGINT, end);
	signal(SIGCHLD, SIG_IGN);
	for (;;) pause();
}
`

// buildPauseImage returns an archive with the pause image, which Kubernetes would otherwise download.
func (l *lab) buildPauseImage(ctx context.Context) (archive string, err error) {
	compile := exec.CommandContext(ctx, "gcc", "-Os", "-static", "-s", "-x", "c", "-o", l.path("pause"), "-")
	compile.Stdin = strings.NewReader(pauseSource)

	if _, err := runCommand(compile); err != nil {
		return "", err
	}

	layer, err := newLayer(l.path("pause"))
	if err != nil {
		return "", err
	}

	image, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{
		OS:           "linux",
		Architecture: runtime.GOARCH,
		RootFS:       v1.RootFS{Type: "layers"},
		Config:       v1.Config{Entrypoint: []string{"/pause"}},
	})
	if err != nil {
		return "", err
	}

	if image, err = mutate.AppendLayers(image, layer); err != nil {
		return "", err
	}

	return l.path("pause.tar"), tarball.WriteToFile(l.path("pause.tar"), name.MustParseReference(pauseImage), image)
}

// newLayer returns a layer with one program.
func newLayer(program string) (v1.Layer, error) {
	content, err := os.ReadFile(program)
	if err != nil {
		return nil, err
	}

	var layer bytes.Buffer

	out := tar.NewWriter(&layer)
	if err := out.WriteHeader(
		&tar.Header{Name: filepath.Base(program), Mode: 0o755, Size: int64(len(content))},
	); err != nil {
		return nil, err
	}

	_, err = out.Write(content)
	if err := errors.Join(err, out.Close()); err != nil {
		return nil, err
	}

	return tarball.LayerFromOpener(func() (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(layer.Bytes())), nil
	})
}

// bareNode starts containers with containerd's client alone.
type bareNode struct {
	*machine

	client *containerd.Client
	image  containerd.Image
	runc   string
}

// startBareNode starts containerd with the first image. Callers must close the node's client.
func (l *lab) startBareNode(ctx context.Context, m *machine) (*bareNode, error) {
	const namespace = "default"

	if err := l.startContainerd(ctx, m); err != nil {
		return nil, err
	}

	if err := importImages(ctx, m, namespace, l.listImageArchives()[:1]); err != nil {
		return nil, err
	}

	client, err := openContainerd(m, namespace)
	if err != nil {
		return nil, err
	}

	image, err := client.GetImage(ctx, "docker.io/library/"+firstImage)
	if err != nil {
		return nil, errors.Join(err, client.Close())
	}

	return &bareNode{machine: m, client: client, image: image, runc: l.runc()}, nil
}

// run starts a container of the app with its limits, a log and seccomp, and waits until it listens. The
// container has a network namespace with only loopback.
func (n *bareNode) run(ctx context.Context, id string) error {
	container, err := n.client.NewContainer(ctx, id,
		containerd.WithNewSnapshot(id, n.image),
		containerd.WithRuntime("io.containerd.runc.v2", &options.Options{BinaryName: n.runc}),
		containerd.WithNewSpec(
			oci.WithImageConfig(n.image),
			oci.WithCPUShares(20),
			oci.WithMemoryLimit(64<<20),
			seccomp.WithDefaultProfile(),
		),
	)
	if err != nil {
		return err
	}

	task, err := container.NewTask(ctx, cio.LogFile(filepath.Join(n.Dir, id+".log")))
	if err != nil {
		return err
	}

	if err := task.Start(ctx); err != nil {
		return err
	}

	// Any TCP socket counts as listening. Polling net/tcp instead of these counters would cost more, because the kernel
	// walks the sockets of all namespaces for it.
	counters := n.resolve(fmt.Sprintf("/proc/%d/net/sockstat", task.Pid()))

	return retry(ctx, id+" listens", func() error {
		text, err := os.ReadFile(counters)
		if err == nil && bytes.Contains(text, []byte("TCP: inuse 0")) {
			return errors.New("it has no socket")
		}

		return err
	})
}
