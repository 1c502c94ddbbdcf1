// Package pod runs the pods of one node, like the kubelet does. A Manager has one worker
// for each pod. The worker observes the pod's containers, lets package plan compute what
// to do, carries out the steps and reports the status to the API server.
//
// Each worker saves a checkpoint of its pod on disk. A restarted agent continues from the
// checkpoints and adopts the containers that are still running.
package pod

import (
	"context"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/devices"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/probe"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// API is what pods need of the API server.
type API interface {
	// PutStatus writes the status of a pod, unless the pod was replaced by one with
	// another UID.
	PutStatus(ctx context.Context, p *api.Pod) (*api.Pod, error)
	// WaitDrained returns once no proxy sends new connections to the pod. It fails at the deadline of ctx.
	// In both cases it returns the nodes whose edges have requests that the pod has not answered.
	WaitDrained(ctx context.Context, p *api.Pod) (edges []string, err error)
	// WaitAnswered returns those nodes as soon as there are none, or after a few seconds. A node of the
	// previous result stays while its agent or the server restarts.
	WaitAnswered(ctx context.Context, p *api.Pod, previous []string) (edges []string, err error)
	// FetchIdentity returns new tokens for the identities of a pod.
	FetchIdentity(ctx context.Context, p *api.Pod) (api.PodIdentity, error)
	// Record reports an event. Events may be lost.
	Record(ctx context.Context, subject api.Ref, e api.Event)
}

// Network creates the network namespaces of pods.
type Network interface {
	// Setup creates a pod's sandbox or returns the existing one. A pod keeps its
	// address until Teardown, even if the node reboots. With HostNetwork it has the
	// node's address. The error is a runtime.SettingError if the kernel refuses a
	// parameter.
	Setup(ctx context.Context, uid string, spec SandboxSpec) (Sandbox, error)
	// Teardown removes a pod's sandbox. A missing sandbox is not an error.
	Teardown(ctx context.Context, uid string) error
	// List returns the UIDs of the pods that have a sandbox.
	List(ctx context.Context) ([]string, error)
}

// ConnectionWatcher is a Network that knows what pods fail to reach.
type ConnectionWatcher interface {
	// RecordStart is called before each start of a container, whose first connections must not be missed.
	RecordStart(uid string)
	// ReadConnectionFacts returns the failed connections of a pod, the most important first, and the limit of
	// connections if the pod is hitting one. It is cheap. hasExited means that a container has just failed, so the
	// answer includes the failures that are too recent to be reported otherwise.
	ReadConnectionFacts(uid string, hasExited bool) (failed []api.FailedConnection, limits []api.LimitHit)
}

// Storage provides the volumes, scratch space and host directories that pods mount.
type Storage interface {
	// Mount prepares all mounts of a pod and returns their directories on the node, by
	// api.Mount.Source. It is idempotent, and called again after a reboot. The error is a
	// runtime.SettingError if a path in a volume is unusable.
	Mount(ctx context.Context, p *api.Pod) (map[string]string, error)
	// MountHostPaths provides the directories that Mount has returned for the host paths of a container. Callers must
	// call unmount, also after an error, as soon as the runtime has created or started the container. The error is a
	// runtime.SettingError if a host path is unusable.
	MountHostPaths(p *api.Pod, container string) (unmount func(), err error)
	// Fill gives a mounted directory the files that write creates in an empty one, once in the life of its volume.
	// isOccupied is true if it has just decided against that, because the directory has files. The error is
	// a runtime.SettingError if somebody must change the volume.
	Fill(ctx context.Context, p *api.Pod, c api.ImageCopy, write func(dir string) error) (isOccupied bool, err error)
	// Unmount releases all mounts of a pod and removes its scratch space.
	Unmount(ctx context.Context, uid string) error
	// IsFull reports whether a host path, or a directory that Mount returned, has no space left.
	IsFull(dir string) bool
	// List returns the UIDs of the pods that have mounts.
	List(ctx context.Context) ([]string, error)
}

// SandboxSpec declares a sandbox.
type SandboxSpec struct {
	Hostname    string
	HostNetwork bool              // the pod uses the network of the node
	Sysctls     map[string]string // parameters of the new namespaces
	// UserNamespace gives a new sandbox a user namespace. An existing one stays as it is.
	UserNamespace bool
	// SharesIDs gives that namespace the IDs that all pods with this setting have, on all nodes.
	// Pods need that to share the files of a driver's volume that stores the IDs as the node sees them.
	SharesIDs bool

	AllowsMetadata bool // see api.PodPolicy
	// HasLocalClients is set if a sidecar or a check's command may connect to a port of the pod before that opens.
	HasLocalClients bool

	Workload     api.Ref // whose access rules apply
	Member       string  // name of the pod's ordinal, such as db-0, or ""
	IsRestricted bool    // access rules restrict the pod, so Setup waits until the node has them
	HadAddress   bool    // an earlier Setup has succeeded, so the access rules that the node has saved are enough
}

// Sandbox is a pod's network namespace and what else its containers share.
type Sandbox struct {
	runtime.Sandbox // without the fields that follow from the pod, see worker.describeSandbox

	Fresh bool // created by this call, so no earlier container is in it
}

// Images provides the images of containers.
type Images interface {
	// Lookup returns an image that is on the node and may be used without asking a
	// registry. Otherwise it returns runtime.ErrNotFound.
	Lookup(ctx context.Context, f runtime.Fetch, policy string) (runtime.Image, error)
	// Ensure returns an image and pulls it if the node does not have it, or if the
	// policy requires it. It returns runtime.ErrUnavailable or runtime.ErrRefused if
	// the image cannot be pulled.
	Ensure(ctx context.Context, f runtime.Fetch, policy string) (runtime.Image, error)
}

// Config of a Manager.
type Config struct {
	Runtime runtime.Runtime
	Network Network
	Storage Storage
	Drivers Drivers
	Devices *devices.Allocator
	Images  Images
	API     API
	Prober  probe.Prober
	Store   CheckpointStore
	// Services has the ports that pods must open. Nil: there are none.
	Services *Services
	// Logs is the directory of container logs. Empty: logs are not kept.
	Logs string
	// Files writes the files that containers have mounted. Nil: containers only see
	// those of their image.
	Files *Files
	// Contents has the values of configs and secrets.
	Contents Contents
	// HoldFor is how long a restarted agent waits for the API server before it starts
	// containers from checkpoints alone.
	HoldFor time.Duration
	// Lease returns the term of the node's run lease, and how long the lease remains
	// valid. Nil: the node has none.
	// The run lease is the leader's time-limited permission for the node to run stateful pods.
	Lease func() (term int64, remaining time.Duration)
	// NeedLease is called with true when the first pod that needs the lease arrives,
	// and with false when the last one has gone. May be nil.
	NeedLease func(bool)
	// LeaseFile is the file of the run lease. The container runtime kills the pods that
	// need the lease when it expires, even if the agent is down. Empty: only the agent does.
	LeaseFile string
	// Layers returns the state of the file system for the writable layers of containers. Nil: it is never full.
	Layers func() (diskspace.Usage, error)
	// Lacks returns the capabilities that the node does not have. It fails while they are unknown.
	Lacks func(context.Context) (api.MissingCapabilities, error)
	// NodeIP is the address at which other nodes reach this one.
	NodeIP string
	// IsContested reports whether another machine may run the node's pods. HoldFor is then extended.
	// May be nil.
	IsContested func() bool
	// BootID identifies the current boot of the node.
	BootID string
	Log    hclog.Logger
}
