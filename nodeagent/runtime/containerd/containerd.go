//go:build linux

// Package containerd implements the container runtime with a containerd daemon and
// clusterd-shim. The daemon is part of nodeagent (see package daemon) or installed on the
// machine. The shim writes the logs, and a journal with the exit status of containers.
//
// Invariants:
//   - Only this package uses the namespace "clusterd" of containerd.
//   - The snapshot, the task and the cgroup of a container have its ID. So remains of
//     an interrupted call can be found.
//   - The journal determines whether a container was started and how it ended, not
//     containerd.
//   - Changes to the containers of a pod are serialized, because they share a shim and
//     a cgroup.
package containerd

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/mount"
	"github.com/containerd/errdefs"
	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/locks"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/egress"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/registry"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/podgroup"
)

// Config configures a Runtime. Paths must be absolute.
type Config struct {
	Address string // socket of containerd
	DataDir string // for the journal; must survive a reboot
	RunDir  string // for temporary files; may be deleted by a reboot
	Cgroup  string // cgroup of the node, such as /clusterd/w1; pods and shims get cgroups below it
	Shim    string // path of clusterd-shim; clusterd-init and clusterd-runc are beside it
	// PodsMemory is the memory limit of all pods together, in bytes. 0: no limit.
	PodsMemory int64
	// LayersDir is the directory for the writable layers of containers.
	LayersDir string
	// MountLayers is called before LayersDir is used, to mount a file system there. May be nil.
	MountLayers func() error
	// RegistriesDir has the settings for registries, see registry.DefaultDir. Empty: there are
	// none.
	RegistriesDir string
	// Cluster returns the addresses of the cluster. A pull may reach them only for a registry in RegistriesDir, so that
	// an image name cannot direct requests into the cluster. May be nil.
	Cluster func() egress.Cluster
	// External is whether the daemon is not part of nodeagent and may have any version.
	External bool
	Log      hclog.Logger
}

const (
	namespace   = "clusterd"
	snapshotter = "overlayfs"

	podLabel    = "clusterd.io/pod"
	digestLabel = "clusterd.io/image"
	// ownerLabel has the data directory of the runtime that has created a container.
	ownerLabel = "clusterd.io/owner"
	// podMemoryLabel has the memory limit of the pod in bytes.
	podMemoryLabel = "clusterd.io/pod-memory"
	// podCPULabel has the CPU share of the pod in thousandths of a core.
	podCPULabel = "clusterd.io/pod-cpu"
	// targetLabel has runtime.Container.Target.
	targetLabel = "clusterd.io/target"
)

// Runtime implements runtime.Runtime.
type Runtime struct {
	*imageStore

	config    Config
	client    *client.Client
	appArmor  *appArmor
	runcCheck runcCheck
	shimGroup string       // directory of the cgroup of the shims; empty: that of the agent
	verified  atomic.Value // version of containerd that has passed Verify
	pods      locks.Set    // by pod UID
	lostExits sync.Map     // IDs of containers whose exit status is lost
	running   runningProcesses

	idmapProbe idmapProbe
}

var _ runtime.Runtime = (*Runtime)(nil)

// Open returns a runtime. The daemon may still be starting.
func Open(c Config) (*Runtime, error) {
	if c.Log == nil {
		c.Log = hclog.NewNullLogger()
	}

	if c.MountLayers == nil {
		c.MountLayers = func() error { return nil }
	}

	if err := cgroup.Check(cgroup.Root); err != nil {
		return nil, err
	}

	if err := CheckPrograms(c.Shim); err != nil {
		return nil, err
	}

	if err := c.prepareDirs(); err != nil {
		return nil, fmt.Errorf("prepare the directories of the runtime: %w", err)
	}

	if err := raiseSharedLimits("/proc/sys"); err != nil {
		c.Log.Warn("kernel limits not raised; a container can exhaust the inotify instances of others", "error", err)
	}

	shimGroup, err := podgroup.MakeShimGroup(c.Cgroup)
	if err != nil {
		return nil, err
	}

	registries, err := registry.New(c.RegistriesDir, c.Cluster)
	if err != nil {
		return nil, err
	}

	daemon, err := newClient(c.Address)
	if err != nil {
		return nil, fmt.Errorf("connect to containerd: %w", err)
	}

	return &Runtime{
		imageStore: &imageStore{client: daemon, registries: registries, log: c.Log},
		config:     c,
		client:     daemon,
		shimGroup:  shimGroup,
		appArmor:   newAppArmor(c.Log),
	}, nil
}

// prepareDirs creates the directories, and removes the pipes of commands, the copied files of images and the
// temporary mounts that a killed agent has left.
func (c Config) prepareDirs() error {
	for _, dir := range []string{c.pipes(), c.userFiles()} {
		if err := os.RemoveAll(dir); err != nil {
			return err
		}
	}

	tempMounts := filepath.Join(c.RunDir, "mounts")
	for _, dir := range []string{tempMounts, c.journal(), c.MemoryDir()} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
	}

	if err := mount.SetTempMountLocation(tempMounts); err != nil {
		return err
	}

	_, err := mount.CleanupTempMounts(0)

	return err
}

func (c Config) journal() string { return filepath.Join(c.DataDir, "journal") }
func (c Config) pipes() string   { return filepath.Join(c.RunDir, "exec") }

// Close closes the connection to the daemon. Containers keep running.
func (r *Runtime) Close() error { return r.client.Close() }

// AppArmorProblem returns why containers run without an AppArmor profile although the kernel
// has AppArmor enabled, or nil.
func (r *Runtime) AppArmorProblem() error { return r.appArmor.problem() }

// load returns a container, or runtime.ErrNotFound.
func (r *Runtime) load(ctx context.Context, id string) (client.Container, error) {
	c, err := r.client.LoadContainer(ctx, id)
	if errdefs.IsNotFound(err) {
		return nil, fmt.Errorf("container %s: %w", id, runtime.ErrNotFound)
	}

	if err != nil {
		return nil, fmt.Errorf("container %s: %w", id, err)
	}

	return c, nil
}

// loadTask returns the task of a container, or nil if it has none.
func loadTask(ctx context.Context, c client.Container) (client.Task, error) {
	t, err := c.Task(ctx, nil)
	if errdefs.IsNotFound(err) {
		return nil, nil
	}

	if err != nil {
		return nil, fmt.Errorf("load its task: %w", err)
	}

	return t, nil
}
