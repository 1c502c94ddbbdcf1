// Package runtime is the interface between the agent and the container runtime.
//
// Invariants of every implementation, which runtimetest checks:
//   - Calls are idempotent by container ID.
//   - Containers keep running when the agent or the runtime restarts.
//   - After a restart, List returns every container, and the exit status of those that
//     ended meanwhile.
//   - If the state of a container is unknown, the runtime returns an error and never
//     reports it as not running.
package runtime

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
)

var (
	// ErrNotFound means that the container or image does not exist.
	ErrNotFound = errors.New("not found")
	// ErrCannotStart means that the container can never start as declared, for example because its
	// program is not in the image. A retry cannot help.
	ErrCannotStart = errors.New("cannot start")
	// ErrNotRunning means that the container must be running for this call.
	ErrNotRunning = errors.New("not running")
	// ErrUnavailable means that the image is not on the node, and its registry does not have it or
	// does not answer.
	ErrUnavailable = errors.New("image unavailable")
	// ErrNotLoaded is the ErrUnavailable of an image whose name has other loaded tags or digests. Such a name is
	// never pulled, because anybody could publish an image under it.
	ErrNotLoaded = fmt.Errorf("%w: it is not loaded", ErrUnavailable)
	// ErrRefused means that the registry denies access, for example to these credentials.
	ErrRefused = errors.New("refused by the registry")
	// ErrNoDirectory means that an image has nothing at the path of a directory to copy.
	ErrNoDirectory = errors.New("the image has no such directory")
	// ErrSandboxLost means that the runtime has lost something that the containers of a pod share, so a new
	// container could not join the others. Remove all of them and call RemovePod. Then they can be created again.
	ErrSandboxLost = errors.New("sandbox lost")
)

// MissingProgramError means that a container does not have the program of an Exec. It wraps an
// ErrCannotStart.
type MissingProgramError struct{ Err error }

func (e *MissingProgramError) Error() string { return e.Err.Error() }
func (e *MissingProgramError) Unwrap() error { return e.Err }

// PullError is a failed pull whose cause is known.
type PullError struct {
	Err    error  // an ErrUnavailable or ErrRefused
	Advice string // what the user can do; empty if Err says it all
}

func (e *PullError) Error() string { return e.Err.Error() }

func (e *PullError) Unwrap() error { return e.Err }

// RetryError is a failed pull after which the registry is not asked again for some time.
type RetryError struct {
	Err error
	At  time.Time // of the next try
}

func (e *RetryError) Error() string { return e.Err.Error() }

func (e *RetryError) Unwrap() error { return e.Err }

// SettingError is a setting that does not work on the node. It is an ErrCannotStart.
type SettingError struct {
	Field   string // such as ulimits.nofile
	Message string
	Advice  string // what the user can do
}

func (e *SettingError) Error() string { return e.Field + ": " + e.Message }

// Is reports whether the target is ErrCannotStart.
func (e *SettingError) Is(target error) bool { return target == ErrCannotStart }

// Container is a container to run. The caller chooses an ID that is unique on the node. A
// second Create with the same ID changes nothing.
type Container struct {
	ID      string            // at most 76 letters and digits, separated by single dots, dashes and underscores
	Pod     string            // pod UID: containers of a pod share a shim and the sandbox
	Labels  map[string]string // returned by List; at most 4 KiB each
	Image   string            // reference of an image on the node
	Command []string          // replaces the image's entrypoint
	Args    []string          // replaces the image's arguments
	Env     []string          // KEY=value, added to the image's variables
	Secrets []string          // values in Command, Args and Env that must stay off the disk; CRI cannot do that
	Dir     string            // absolute working directory, also of Exec, created if missing; empty: that of the image
	Mounts  []Mount
	Sandbox Sandbox
	Init    bool // run the program below an init process that reaps orphans
	Held    bool // the container idles until it is signalled, and an Exec of ResumeCommand runs the program

	// Target makes this a debug container, and is the ID of a running container of the same pod. A debug container
	// runs no program of its image, but idles for Exec. It has the user, the PID namespace and the resolver files of
	// its target, sees the target's files at TargetPath, and ends with it. Create and Start return ErrNotRunning if
	// the target has ended.
	Target string

	Security Security
	Devices  []*DeviceEdits // never with a CRI runtime, whose node reports no devices

	CPU         int64 // reserved share of the CPU, in thousandths of a core; 0: none
	CPULimit    int64 // in thousandths of a core; 0: no limit
	Memory      int64 // reserved memory in bytes; 0: it is killed first if the node runs out
	MemoryLimit int64 // in bytes; 0: no limit
	PIDLimit    int64 // processes and threads; 0: no limit
	// PodCPU is the share of the whole pod in relation to other pods, in thousandths of a core. 0: the default.
	PodCPU int64
	// PodMemoryLimit is the limit of all containers of the pod together, in bytes. It includes
	// the memory that ended containers have left in shared memory and scratch space. 0: no limit.
	PodMemoryLimit int64
	Ulimits        []Ulimit

	// Lease is the file of the node's run lease (package lease). The container starts
	// only while the lease is valid, and is killed when it expires, even if the agent is
	// down. Empty: the container needs no lease.
	// See decision 37.
	Lease string

	LogPath string // log file, which the shim writes and rotates
}

// Paths at which runtimes mount their own files in a container. They are not in /dev, which may be that of the node.
// They have no parent directory, which the container could rename to put another program there.
const (
	InitPath    = "/.clusterd-init"    // clusterd-init
	SocketsPath = "/.clusterd-sockets" // with CRI, the directory with the sockets of launchers
)

// TargetPath is where a debug container has the root directory of its target, with all mounts.
const TargetPath = "/target"

// ResumeCommand runs the program of a Held container, with the streams of an Exec.
var ResumeCommand = []string{InitPath, "resume"}

// DiskUsage is the use of a disk.
type DiskUsage struct {
	Bytes int64
	Files int64 // inodes, which also run out
}

// Ulimit limits a resource of each process of a container.
type Ulimit struct {
	Name       string // such as RLIMIT_NOFILE
	Soft, Hard uint64 // math.MaxUint64: unlimited
}

// Sandbox is what the containers of a pod share. It is the same for all of them. The caller creates the
// namespaces. A runtime that creates IPC and UTS namespaces of its own gives them Hostname and Sysctls.
type Sandbox struct {
	Name          string // of the pod, for people who use the tools of the runtime
	Net, IPC, UTS string // paths of the namespaces
	Hostname      string
	IP            string            // address of the pod; with HostNetwork that of the node
	HostNetwork   bool              // the pod uses the network of the node
	Privileged    bool              // at least one container of the pod is privileged
	Sysctls       map[string]string // parameters that the caller has set in the namespaces
	// User is the user namespace, to which the others belong. Empty: the pod has the users of the node.
	// Containers see the owners that files of images and mounts have on disk.
	User string
	// FirstID is the user and group ID that root in the user namespace has on the node.
	FirstID uint32
}

// Security has the privileges of a container on its node. The zero value is the default.
type Security struct {
	User         string   // name or number, optionally with a group after a colon; empty: the user of the image
	ReadOnlyRoot bool     // the root file system is read-only; mounts are not
	Capabilities []string // without CAP_; nil: DefaultCapabilities; empty: none
	Ambient      []string // capabilities that users other than root have, too
	NewRights    bool     // programs may gain privileges, for example by setuid
	Unconfined   bool     // no seccomp profile
	NoAppArmor   bool     // no AppArmor profile
	Devices      []string // devices of the node, such as /dev/fuse
	Privileged   bool     // all capabilities, devices and system calls, like root on the node
	ForbidsRoot  bool     // it must not run as root; overrides NewRights and Capabilities
}

// Mount makes a file or directory of the node available in a container.
type Mount struct {
	Source   string // path on the node
	Target   string // path in the container
	ReadOnly bool   // including mounts below the source
	// Follow is for directories of the host: later mounts and unmounts below the source are visible in the
	// container. Without it, device files and setuid programs in the source do not work.
	Follow bool
	// Shared, with Follow, also shows the node what a privileged container mounts below the target. The source must
	// be on a shared mount.
	Shared bool
	// KeepsIDs is for file systems without idmapped mounts. Their files have the IDs of the node, so containers see
	// the same owners only with the same Sandbox.FirstID. The owner changes only if Owner or Owned ask for it.
	KeepsIDs bool
	// Private is for a directory to which only the agent writes, so that no container can put a link there.
	Private bool
	// Owned makes the container's user the owner of the source. A directory whose owner or
	// mode has been changed keeps them. With Private, the user also owns everything in it.
	Owned bool
	Owner string // owner of the source, like Security.User; empty: unchanged, or see Owned
	Mode  uint32 // permissions of the source; 0: unchanged
}

// State is the state of a container.
type State string

const (
	Created State = "created"
	Running State = "running"
	Exited  State = "exited"
)

// Status is a container as the runtime reports it.
type Status struct {
	ID        string
	Pod       string
	Labels    map[string]string
	State     State
	PID       int
	StartedAt time.Time
	Exit      Exit   // if State is Exited
	Image     string // digest
	OOMKills  int    // processes that the kernel killed because memory ran out; the container may continue
}

// Exit is how a container ended.
type Exit struct {
	Code    int // 128 + signal if a signal killed it, as in a shell
	OOM     bool
	At      time.Time // zero when Unknown
	Unknown bool      // the exit status was lost, for example in a power failure
}

// Usage is the resource usage of a container since its start, with its limits. Sizes are in
// bytes.
type Usage struct {
	StartedAt time.Time

	CPU              time.Duration // CPU time
	Periods          int64         // periods of the CPU limit in which it was running
	ThrottledPeriods int64         // those in which it had to wait because of the limit
	Throttled        time.Duration // how long it had to wait
	CPUQuota         int64         // CPU time per period in microseconds; 0: no limit
	CPUPeriod        int64         // length of a period in microseconds

	Memory      int64 // without cache that can be freed immediately
	MemoryUsage int64 // with all cache
	RSS         int64
	PageCache   int64
	Swap        int64
	MemoryLimit int64 // 0: no limit

	// Unreclaimable is the anonymous and shared memory. Unlike the page cache, it cannot shrink to fit a lower limit.
	Unreclaimable int64

	Disks   []DiskIO    // by device; empty if the kernel does not measure it
	Network []Interface // interfaces of the pod; nil: it uses the network of the node
}

// DiskIO counts what a container has read from a disk and written to it.
type DiskIO struct {
	Device       string // such as /dev/sda
	Reads        int64
	Writes       int64
	ReadBytes    int64
	WrittenBytes int64
}

// Interface is the traffic of a network interface.
type Interface struct {
	Name           string
	Received, Sent Traffic
}

// Traffic counts what went through a network interface in one direction.
type Traffic struct{ Bytes, Packets, Errors, Dropped int64 }

// Event reports that a container has changed. Status returns its state.
type Event struct {
	ID string
}

// Image is an image on the node.
type Image struct {
	Reference  string // normalized, such as docker.io/library/nginx:1.27
	Digest     string
	Size       int64    // bytes
	Layers     []string // digests, as in its manifest
	StopSignal string
	Env        []string // variables of its containers, as KEY=value
	Volumes    []string // sorted paths that it declares with VOLUME
	Check      ImageCheck
	IsRoot     bool // it names no user, or root
	IsPulled   bool // it came from a registry, so it may be private

	// Parts has what its blobs and unpacked layers take on the disk. A part that images share has the same key in each.
	Parts map[string]diskspace.Amount
}

// Fetch is a request for an image from a registry.
type Fetch struct {
	Reference   string
	Credentials Credentials
	Progress    func(done, total int64) // called with the known numbers of bytes; may be nil

	Namespace string               // whose loaded images and pull slots it uses
	Grant     string               // identifies the credentials to other nodes; see api.PullGrant
	Waiting   func(isWaiting bool) // called when the wait for a pull slot starts and ends; may be nil

	// DefaultGrant stands for all versions of the namespace's default pull secret, see api.DefaultPullGrant.
	DefaultGrant string

	// Ticket is the permission of a server to copy a loaded image that no pod of the node has in its spec.
	Ticket string

	// Since is when the pod first needed an image. A new pod does not wait for the backoff of earlier ones.
	Since time.Time

	// AnonymousFirst means that Credentials may be for another registry. This one gets them only if it refuses without.
	AnonymousFirst bool

	// Team is whose share of the disk the image uses: the namespace, or the template of a preview.
	Team string
	// Held is what the team's other images take. Beyond its diskspace.Share, the pull fails with ENOSPC.
	Held diskspace.Amount
}

// FileCopy is a request for the files of an image.
type FileCopy struct {
	ID       string // like that of a container, and different from all that are in use
	Image    string // reference of an image on the node
	Dir      string // in the image
	Into     string // empty directory of the node, to which nobody else can write
	Progress func(copied DiskUsage)
}

// Credentials of a registry. The zero value is anonymous access.
type Credentials struct{ Username, Password string }

// ExecIO has the streams of a command. Stdin may be nil. Resize receives terminal sizes,
// and implies a terminal if it is not nil.
type ExecIO struct {
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	Resize         <-chan Size
	// KeepBackground keeps background processes running after the command has ended by
	// itself. Otherwise they are killed.
	KeepBackground bool
}

// Size is the size of a terminal in characters.
type Size struct{ Cols, Rows uint16 }

// Runtime runs containers. Every implementation passes runtimetest.Run.
type Runtime interface {
	Containers
	Images

	// Close releases the runtime. Containers keep running.
	Close() error
}

// Containers is the part of a Runtime that runs containers.
type Containers interface {
	// Verify returns an error with the way out if the runtime cannot run containers as this package
	// promises. It is called repeatedly, so it must be cheap after a success.
	Verify(ctx context.Context) error
	// Info returns which runtime this is, and what it cannot do. It is cheap.
	Info(ctx context.Context) (Info, error)

	// Create prepares a container. It returns ErrNotFound if the image is absent, and
	// ErrCannotStart if the image lacks the container's user, that user is forbidden, the
	// node lacks a device, files of the image or of a mount would endanger the node, or
	// Info.Check refuses the container. Create and Start may return ErrSandboxLost.
	Create(ctx context.Context, c Container) error
	// Start starts a created container. It does not restart a container that has ended:
	// create another one for that. With ErrCannotStart, a retry cannot help, and the end
	// of the error is for users.
	Start(ctx context.Context, id string) (Status, error)
	// Signal sends a signal, such as SIGTERM, to the first process. SIGKILL goes to all
	// processes. A container that is not running is not an error. A missing one returns
	// ErrNotFound.
	Signal(ctx context.Context, id, signal string) error
	// Remove kills and deletes a container. Its log is kept. A missing container is not
	// an error.
	Remove(ctx context.Context, id string) error
	// RemovePod deletes what the containers of a pod shared. Call it after they have been
	// removed, and before the namespaces of the sandbox are. A missing pod is not an error.
	RemovePod(ctx context.Context, pod string) error
	// Pods returns the UIDs of the pods of which RemovePod would delete something, in no order.
	Pods(ctx context.Context) ([]string, error)
	// Status returns one container, or ErrNotFound.
	Status(ctx context.Context, id string) (Status, error)
	// List returns all containers that this agent has created and not removed.
	List(ctx context.Context) ([]Status, error)
	// Usage returns the usage of a running container, or ErrNotRunning.
	Usage(ctx context.Context, id string) (Usage, error)
	// DiskUsage returns what a container has written to its root file system,
	// or ErrNotFound. It reads directories, which takes time.
	DiskUsage(ctx context.Context, id string) (DiskUsage, error)
	// RemoveLayer deletes what an ended container has written to its root file system, and keeps
	// its status. It does nothing for other containers.
	RemoveLayer(ctx context.Context, id string) error
	// Exec runs a command in a running container, with the container's environment, and
	// returns its exit code. It returns when the command has ended and its output was
	// delivered. If ctx ends before, the command is killed. No process of the command
	// remains, not even a zombie, except with KeepBackground. Errors are ErrNotRunning
	// and ErrCannotStart.
	Exec(ctx context.Context, id string, command []string, tty bool, io ExecIO) (code int, err error)
	// Events returns a channel of changes. It is closed when ctx ends, or when events may
	// have been missed. Call List after that.
	Events(ctx context.Context) (<-chan Event, error)
}

// Images is the part of a Runtime that stores images.
type Images interface {
	// Images returns the images of the node.
	Images(ctx context.Context) ([]Image, error)
	// Image returns an image by any form of its reference, or ErrNotFound.
	Image(ctx context.Context, reference string) (Image, error)
	// Pull pulls an image from its registry. Errors are ErrUnavailable and ErrRefused.
	Pull(ctx context.Context, f Fetch) (Image, error)
	// Resolve returns the digest that the reference currently has in the registry, which
	// also validates the credentials. Errors are ErrUnavailable and ErrRefused.
	Resolve(ctx context.Context, f Fetch) (digest string, err error)
	// RegistrySettingsTime returns when the operator's settings for the registry of an image last changed, or zero.
	RegistrySettingsTime(reference string) time.Time
	// RemoveImage deletes an image. Its containers keep running. A missing image is not
	// an error.
	RemoveImage(ctx context.Context, reference string) error
	// CopyFiles copies a directory of an image, with owners, modes and times. It leaves out special files and
	// extended attributes, and makes separate files of hard links. It returns ErrNotFound if the image is absent,
	// ErrNoDirectory if that has nothing at the path, and ErrCannotStart if it has something else than a directory.
	CopyFiles(ctx context.Context, order FileCopy) error
	// Export writes an image as an archive for Receive, without the layers to omit, or returns ErrNotFound.
	Export(ctx context.Context, reference string, omit []string, tar io.Writer) error
	// Receive adds one image of an archive in OCI layout, and ignores everything else in it. It repairs the layers
	// that the node has, but reads their files only if it has the image, too. It returns ErrUnavailable if the archive
	// lacks the image, or a part that is not in Omitted.
	Receive(ctx context.Context, t Transfer, tar io.Reader) (Image, error)
}

// Transfer is an image that a server or another node sends.
type Transfer struct {
	Reference string // that it gets on this node
	Digest    string // that it must have
	IsPulled  bool   // the sender has it from a registry
	// Omitted has the layers that may be taken from the node. No others are, because a digest would then be enough
	// to read the layer of another team.
	Omitted []string
	// Held is as in Fetch. It applies only with IsPulled, because a quota limits the other images.
	Held diskspace.Amount
}
