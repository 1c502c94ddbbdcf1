//go:build linux

package cri

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
	"github.com/opencontainers/runtime-spec/specs-go"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	grpcstatus "google.golang.org/grpc/status"
	criapi "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/locks"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/keeper"
)

// Two helpers do what CRI cannot. The launcher (clusterd-init) is the first process of a container, and becomes its
// program. A keeper (clusterd-keeper) stays with each container, writes its log, and records its exit.

// Config configures a Runtime. Paths must be absolute.
type Config struct {
	Address    string // socket of the runtime
	DataDir    string // for the state of containers; must survive a reboot
	RunDir     string // for sockets and locks; may be deleted by a reboot
	Cgroup     string // cgroup of the node, such as /clusterd/w1; it also marks its pods in the runtime
	ProgramDir string // directory of clusterd-init and clusterd-keeper
	// PodsMemory is the memory limit of all pods together, in bytes. 0: no limit.
	PodsMemory int64
	// Registry is the address on loopback at which the runtime pulls images. Empty: DefaultRegistry.
	Registry string
	// Store has the images. The caller closes it after the Runtime.
	Store Store
	Log   hclog.Logger
}

// Store has the images of the node, and reads them without trusting them. *containerd.Runtime implements it.
type Store interface {
	runtime.Images

	// ComputeSpec checks a container like runtime.Containers.Create, sets the owners of its mounts, and
	// returns how it must run.
	ComputeSpec(ctx context.Context, c runtime.Container) (*specs.Spec, error)
	// ListLayers returns the layers of an image for the platform of the node, and the digests of their content.
	ListLayers(ctx context.Context, reference string) ([]ocispec.Descriptor, ocispec.RootFS, error)
	// OpenLayer returns one of these layers.
	OpenLayer(ctx context.Context, layer ocispec.Descriptor) (io.ReadCloser, error)
}

// Labels of sandboxes and containers in the runtime.
const (
	nodeLabel      = "clusterd.io/node"
	podLabel       = "clusterd.io/pod"
	containerLabel = "clusterd.io/container"
)

const (
	// callTimeout limits a change in the runtime, and the wait for a launcher or a keeper.
	callTimeout = 2 * time.Minute
	// maxReplySize is that of the kubelet.
	maxReplySize = 16 << 20
)

// imageMethods names the embedded interface, whose own name is also that of one of its methods.
type imageMethods = runtime.Images

// Runtime implements runtime.Runtime.
type Runtime struct {
	imageMethods

	config   Config
	conn     *grpc.ClientConn
	client   criapi.RuntimeServiceClient
	images   criapi.ImageServiceClient
	registry *registry
	watcher  *watcher
	lacks    map[runtime.Capability]string // why each missing capability is missing

	pods     locks.Set              // by UID
	exits    locks.Set              // by container ID; protects its file in exitsDir
	pulls    locks.Set              // by name in the runtime
	verified atomic.Pointer[string] // version of the runtime that has passed Verify

	layersDir atomic.Pointer[string] // see ReadLayersDisk
	imagesDir atomic.Pointer[string] // on the file system with the copies of images
}

var _ runtime.Runtime = (*Runtime)(nil)

// Open returns a runtime. The daemon may still be starting.
func Open(c Config) (_ *Runtime, err error) {
	c.Registry = cmp.Or(c.Registry, DefaultRegistry)
	if c.Log == nil {
		c.Log = hclog.NewNullLogger()
	}

	if err := errors.Join(cgroup.Check(cgroup.Root), c.checkPrograms()); err != nil {
		return nil, err
	}

	if err := c.prepareDirs(); err != nil {
		return nil, fmt.Errorf("prepare the directories of the runtime: %w", err)
	}

	r := &Runtime{imageMethods: c.Store, config: c, lacks: findLacks()}

	if r.conn, err = dial(c.Address); err != nil {
		return nil, fmt.Errorf("connect to the CRI runtime at %s: %w", c.Address, err)
	}

	r.client = criapi.NewRuntimeServiceClient(r.conn)
	r.images = criapi.NewImageServiceClient(r.conn)

	if r.registry, err = startRegistry(c.Registry); err != nil {
		return nil, errors.Join(err, r.conn.Close())
	}

	if r.watcher, err = startWatcher(c); err != nil {
		return nil, errors.Join(fmt.Errorf("watch the keepers: %w", err), r.registry.close(), r.conn.Close())
	}

	// Guarantees are the capabilities that the scheduler ignores, so pods run here even though they are missing.
	for _, guarantee := range runtime.Guarantees {
		if cause, isLacking := r.lacks[guarantee]; isLacking {
			c.Log.Warn("container runtime lacks a capability", "capability", guarantee, "cause", cause)
		}
	}

	return r, nil
}

func (c Config) program(name string) string { return filepath.Join(c.ProgramDir, name) }

func (c Config) checkPrograms() error {
	for _, name := range []string{initProgram, KeeperProgram} {
		if _, err := os.Stat(c.program(name)); err != nil {
			return fmt.Errorf("%w: install %s beside clusterd-shim", err, name)
		}
	}

	return nil
}

// dial returns a client that connects at its first call. It never closes an idle connection, because Events would
// conclude that the daemon has ended.
func dial(address string) (*grpc.ClientConn, error) {
	params := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: callTimeout}
	params.Backoff.BaseDelay = 50 * time.Millisecond
	params.Backoff.MaxDelay = time.Second

	return grpc.NewClient("unix://"+strings.TrimPrefix(address, "unix://"),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithConnectParams(params),
		grpc.WithIdleTimeout(0),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxReplySize)),
	)
}

// Close closes the connection to the runtime. Containers and their keepers keep running.
func (r *Runtime) Close() error {
	return errors.Join(r.watcher.close(), r.registry.close(), r.conn.Close())
}

func findLacks() map[runtime.Capability]string {
	lacks := map[runtime.Capability]string{
		runtime.UserNamespaces: "a CRI runtime cannot join the user namespace of a pod; --runtime builtin can",
		runtime.LayerLimit: "a CRI runtime keeps writable layers and copies of images on its own disk, " +
			"which they can fill between two measurements",
		runtime.DebugContainers: "with a CRI runtime, a container cannot join another one; --runtime builtin can",
	}

	if !keeper.CanReadExitCodes() {
		lacks[runtime.ExitCodes] = "before Linux 6.15, a CRI runtime may lose the exit code of a container " +
			"that ends while the runtime is down"
	}

	return lacks
}

// Info returns the version of the runtime, and what CRI cannot do.
func (r *Runtime) Info(ctx context.Context) (runtime.Info, error) {
	reply, err := r.client.Version(ctx, &criapi.VersionRequest{})
	if grpcstatus.Code(err) == codes.Unimplemented {
		return runtime.Info{}, fmt.Errorf("the runtime at %s does not serve version 1 of CRI, which containerd "+
			"has since 1.6 unless it is in disabled_plugins: %s", r.config.Address, setupAdvice)
	}

	if err != nil {
		return runtime.Info{}, fmt.Errorf("the CRI runtime at %s does not answer: "+
			"start it, or correct --runtime-address: %w", r.config.Address, err)
	}

	version := strings.TrimPrefix(reply.GetRuntimeVersion(), "v")
	if i := strings.IndexAny(version, "+~"); i >= 0 {
		version = version[:i] // Debian's suffix
	}

	return runtime.Info{Version: reply.GetRuntimeName() + " " + version, Lacks: maps.Clone(r.lacks)}, nil
}

// changeContext returns a context for a change in the runtime. It does not end with the caller's: runtimes leave
// processes and mounts behind when a change is cancelled.
func changeContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), callTimeout)
}

// newLabels returns the labels of a pod's or a container's objects in the runtime. As a filter, empty values
// stand for all.
func (c Config) newLabels(pod, id string) map[string]string {
	labels := map[string]string{nodeLabel: c.Cgroup, podLabel: pod, containerLabel: id}
	maps.DeleteFunc(labels, func(_, value string) bool { return value == "" })

	return labels
}

// listContainers returns the runtime's containers of a pod, or with an ID, or all of this node.
func (r *Runtime) listContainers(ctx context.Context, pod, id string) ([]*criapi.Container, error) {
	filter := &criapi.ContainerFilter{LabelSelector: r.config.newLabels(pod, id)}

	reply, err := r.client.ListContainers(ctx, &criapi.ListContainersRequest{Filter: filter})
	if err != nil {
		return nil, fmt.Errorf("list the containers of the CRI runtime: %w", err)
	}

	return reply.GetContainers(), nil
}

// findContainer returns the runtime's container with one of our IDs, or nil.
func (r *Runtime) findContainer(ctx context.Context, id string) (*criapi.Container, error) {
	all, err := r.listContainers(ctx, "", id)
	if err != nil || len(all) == 0 {
		return nil, err
	}

	return all[0], nil
}

// waitUntil polls until a condition is true, or ctx ends.
func waitUntil(ctx context.Context, isTrue func() bool) error {
	pause := wait.Backoff{Min: 500 * time.Microsecond, Max: 20 * time.Millisecond}

	for !isTrue() {
		if err := pause.Sleep(ctx); err != nil {
			return err
		}
	}

	return nil
}
