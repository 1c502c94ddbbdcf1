//go:build linux

package containerd

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/plugins"
	"github.com/containerd/errdefs"
	"github.com/containerd/errdefs/pkg/errgrpc"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/userns"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// A containerd of the machine may have any version and settings, and both may change at its next restart.
// So the functions in this file ask it each time.
// Config.External is true for such a containerd, and false for the built-in one that the agent runs itself.

// Info returns the version of containerd, and whether its directories allow user namespaces.
func (r *Runtime) Info(ctx context.Context) (runtime.Info, error) {
	version, err := r.askVersion(ctx)
	if err != nil {
		return runtime.Info{}, err
	}

	info := runtime.Info{Version: "containerd " + version}
	if !r.config.External {
		return info, nil // the node checks its own directories
	}

	imageDir, err := r.findImageDir(ctx)
	if err != nil {
		return runtime.Info{}, err
	}

	if err := r.checkUserNamespaces(imageDir); err != nil {
		info.Lacks = map[runtime.Capability]string{runtime.UserNamespaces: err.Error()}
	}

	return info, nil
}

// checkCapabilities returns an error if a container needs something that containerd lacks.
func (r *Runtime) checkCapabilities(ctx context.Context, c runtime.Container) error {
	// Only a shortcut: Info reports no missing capabilities for the built-in containerd.
	if !r.config.External {
		return nil
	}

	info, err := r.Info(ctx)
	if err != nil {
		return err
	}

	return info.Check(c)
}

// askVersion returns the version of containerd without the additions of a distribution, such as 1.6.20.
func (r *Runtime) askVersion(ctx context.Context) (string, error) {
	if _, err := os.Stat(r.config.Address); err != nil && r.config.External { // the client would wait for the file
		return "", r.config.explainFailure(err)
	}

	running, err := r.client.Version(ctx)
	if err != nil {
		return "", fmt.Errorf("containerd does not answer: %w", r.config.explainFailure(errgrpc.ToNative(err)))
	}

	version := strings.TrimPrefix(running.Version, "v")
	if end := strings.IndexAny(version, "+~"); end >= 0 {
		version = version[:end]
	}

	return version, nil
}

// explainFailure adds the cause and the way out to the error of a request that every containerd answers.
func (c Config) explainFailure(err error) error {
	if !c.External {
		return err
	}

	conn, dialErr := net.Dial("unix", c.Address)
	if dialErr != nil {
		return fmt.Errorf("%w: start containerd or Docker, or correct --runtime-address", dialErr)
	}

	conn.Close()

	switch {
	case errdefs.IsNotImplemented(err):
		return fmt.Errorf("the program at %s is not containerd: correct --runtime-address, "+
			"or use --runtime cri for CRI-O: %w", c.Address, err)
	case errdefs.IsUnavailable(err):
		return fmt.Errorf("the program at %s does not answer like containerd: read its log, and check that "+
			"--runtime-address names containerd.sock, not docker.sock or containerd.sock.ttrpc: %w", c.Address, err)
	}

	return fmt.Errorf("containerd at %s: %w", c.Address, err)
}

// isTooOld reports whether a version is before 1.6, the first that runs a shim by its path. A version that is
// no number is left to the test container.
func isTooOld(version string) bool {
	var major, minor int
	_, err := fmt.Sscanf(version, "%d.%d", &major, &minor)

	return err == nil && slices.Compare([]int{major, minor}, []int{1, 6}) < 0
}

// findImageDir returns a directory on the file system with the unpacked images. For an installed containerd, it is
// that of its snapshotter, and the error has the way out if there is none that the agent can read.
func (r *Runtime) findImageDir(ctx context.Context) (string, error) {
	if !r.config.External {
		return r.config.DataDir, nil
	}

	filter := fmt.Sprintf("type==%s,id==%s", plugins.SnapshotPlugin, snapshotter)

	found, err := r.client.IntrospectionService().Plugins(ctx, filter)
	if err != nil {
		return "", fmt.Errorf("list the plugins of containerd: %w", err)
	}

	if len(found.Plugins) == 0 {
		return "", fmt.Errorf("containerd at %s lacks the snapshotter %s: remove it from disabled_plugins "+
			"in containerd's settings, or use --runtime builtin", r.config.Address, snapshotter)
	}

	plugin := found.Plugins[0]
	if plugin.InitErr != nil {
		return "", fmt.Errorf("containerd at %s could not start the snapshotter %s: %s: put containerd's root "+
			"directory on ext4, XFS or Btrfs, or use --runtime builtin",
			r.config.Address, snapshotter, plugin.InitErr.Message)
	}

	dir := plugin.Exports[plugins.SnapshotterRootDir]
	if _, err := os.Stat(dir); err != nil {
		return "", fmt.Errorf("nodeagent cannot read the images of containerd at %s: %w: %s",
			r.config.Address, err, sharedFilesAdvice)
	}

	return dir, nil
}

// sharedFilesAdvice is the way out if containerd and the agent see different files.
const sharedFilesAdvice = "both must see the same files and mounts, which a snap or a container prevents; " +
	"--runtime builtin needs no other program"

// checkUserNamespaces returns why the directories of containerd do not allow user namespaces, or nil.
func (r *Runtime) checkUserNamespaces(imageDir string) error {
	// containerd does not tell where it mounts root file systems. By default, that is beside its socket.
	if err := userns.CheckReachable(filepath.Dir(r.config.Address)); err != nil {
		return fmt.Errorf("%w; if dockerd starts containerd, run containerd as a service of its own instead", err)
	}

	return r.idmapProbe.run(r.config.RunDir, imageDir)
}

// idmapProbe finds out whether a directory has idmapped mounts. It tries that once for each directory.
type idmapProbe struct {
	mu  sync.Mutex
	dir string
	err error
}

func (p *idmapProbe) run(runDir, dir string) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.dir != dir {
		p.dir = dir
		p.err = userns.ProbeMounts(runDir, dir)
	}

	return p.err
}

// checkOwner returns an error if another node of the machine uses this containerd. Each would remove the
// containers of the other.
// A container without the owner label proves no other node. The built-in containerd is never shared.
func (c Config) checkOwner(all []containers.Container) error {
	for _, container := range all {
		if owner := cmp.Or(container.Labels[ownerLabel], c.DataDir); c.External && owner != c.DataDir {
			return fmt.Errorf("containerd at %s has containers of another node, whose data is in %s: "+
				"give each node its own containerd, or remove them with ctr --namespace %s",
				c.Address, owner, namespace)
		}
	}

	return nil
}
