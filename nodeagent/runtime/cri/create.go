//go:build linux

package cri

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"
	criapi "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/signals"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/starterror"
)

// Create creates a container in the runtime, and the sandbox of its pod if it is the first.
func (r *Runtime) Create(ctx context.Context, c runtime.Container) error {
	defer r.pods.Lock(c.Pod)()

	if _, err := r.Status(ctx, c.ID); !errors.Is(err, runtime.ErrNotFound) {
		return err // nil if the container exists
	}

	if err := r.resolveAndCreate(ctx, c); err != nil {
		return fmt.Errorf("create container %s: %w", c.ID, err)
	}

	return nil
}

func (r *Runtime) resolveAndCreate(ctx context.Context, c runtime.Container) error {
	if err := (runtime.Info{Lacks: r.lacks}).Check(c); err != nil {
		return err
	}

	image, err := r.Image(ctx, c.Image)
	if err != nil {
		return err
	}

	// The name may move to another image meanwhile.
	name, _, _ := strings.Cut(image.Reference, "@")
	c.Image = name + "@" + image.Digest
	c.Mounts = sortMounts(c.Mounts)

	return r.create(ctx, c, image.Digest, func() (*specs.Spec, string, error) {
		spec, err := r.config.Store.ComputeSpec(ctx, c)
		if err != nil {
			return nil, "", err
		}

		copied, err := r.copyImage(ctx, c.Image, image.Digest)

		return spec, copied, err
	})
}

// resolveFunc returns the spec of a container, and the name of its image in the runtime.
type resolveFunc func() (spec *specs.Spec, image string, err error)

// create calls resolve while the sandbox starts, because both take long.
func (r *Runtime) create(ctx context.Context, c runtime.Container, digest string, resolve resolveFunc) error {
	if err := r.remove(ctx, c.ID); err != nil { // a crash may have interrupted an earlier call
		return err
	}

	isSystemd, err := r.usesSystemd(ctx)
	if err != nil {
		return err
	}

	var (
		sandboxID  string
		sandboxErr error
		starting   sync.WaitGroup
	)

	sandbox := r.config.newSandboxConfig(c, isSystemd)
	starting.Go(func() { sandboxID, sandboxErr = r.ensureSandbox(ctx, c, sandbox, isSystemd) })

	spec, image, err := resolve()

	starting.Wait()

	if err := cmp.Or(err, sandboxErr); err != nil {
		return err
	}

	created, err := r.config.newRecord(c, spec, digest)
	if err != nil {
		return err
	}

	created.IsSystemd = isSystemd

	// From here on, the caller cannot cancel: runtimes leave processes and mounts behind when a change is cancelled.
	ctx, cancel := changeContext(ctx)
	defer cancel()

	err = r.config.writeFiles(created, spec.Linux.Seccomp)
	if err == nil {
		_, err = r.client.CreateContainer(ctx, &criapi.CreateContainerRequest{
			PodSandboxId:  sandboxID,
			SandboxConfig: sandbox,
			Config:        r.config.newContainerConfig(c, spec, created, image),
		})
	}

	if err != nil {
		return errors.Join(starterror.Explain(err), r.remove(ctx, c.ID))
	}

	return nil
}

// newRecord returns what the agent keeps on disk about a container. That includes the launch.Order, which later tells
// the container's first process with which user and ulimits to start the program.
func (c Config) newRecord(declared runtime.Container, spec *specs.Spec, digest string) (*record, error) {
	order, err := newOrder(spec.Process)
	if err != nil {
		return nil, err
	}

	return &record{
		ID:        declared.ID,
		Pod:       declared.Pod,
		Labels:    declared.Labels,
		Image:     digest,
		Launch:    order,
		LogPath:   declared.LogPath,
		Lease:     declared.Lease,
		Net:       declared.Sandbox.Net,
		Mounts:    c.listMounts(declared),
		RootFlags: computeRootFlags(declared.Security),
		PIDLimit:  declared.PIDLimit,
		PodCPU:    declared.PodCPU,
		PodMemory: declared.PodMemoryLimit,
	}, nil
}

func (c Config) writeFiles(created *record, profile *specs.LinuxSeccomp) error {
	if err := c.saveRecord(created); err != nil {
		return err
	}

	sockets := c.workPath(created.ID, socketsDir)
	if err := os.MkdirAll(sockets, 0o700); err != nil {
		return err
	}

	// Every user of the container must reach a socket by its name, but need not list the others.
	if err := os.Chmod(sockets, 0o711); err != nil || profile == nil {
		return err
	}

	encoded, err := json.Marshal(profile)
	if err != nil {
		return err
	}

	return os.WriteFile(c.workPath(created.ID, seccompFile), encoded, 0o600)
}

// Signal sends a signal to the first process. SIGKILL ends all processes, because they are in its PID namespace.
func (r *Runtime) Signal(_ context.Context, id, name string) error {
	number, err := signals.Parse(name)
	if err != nil {
		return fmt.Errorf("signal container %s: %w", id, err)
	}

	c, err := r.config.loadRecord(id)
	if err != nil {
		return fmt.Errorf("signal %w", err)
	}

	if err := c.signal(number); err != nil {
		return fmt.Errorf("signal container %s: %w", id, err)
	}

	return nil
}

// Remove kills and deletes the container. Its log is kept.
func (r *Runtime) Remove(ctx context.Context, id string) error {
	if id == "" {
		return nil // it would stand for all containers
	}

	// Only the record says which pod to lock. If it is missing or damaged, as after a power failure, the remains of the
	// container must still be removed, so that happens without the lock.
	if c, err := r.config.loadRecord(id); err == nil {
		defer r.pods.Lock(c.Pod)()
	}

	if err := r.remove(ctx, id); err != nil {
		return fmt.Errorf("remove container %s: %w", id, err)
	}

	return nil
}

func (r *Runtime) remove(ctx context.Context, id string) error {
	if c, err := r.config.loadRecord(id); err == nil {
		_ = c.signal(unix.SIGKILL) // the runtime does it too, but may be down
	}

	if err := r.removeFromRuntime(ctx, id); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	// The keeper is the process that writes the container's log and state (see package keeper). It must end first,
	// because it would create the state again after its removal.
	if err := waitUntil(ctx, func() bool { return !r.config.isKept(id) }); err != nil {
		return fmt.Errorf("wait for the end of its keeper: %w", err)
	}

	// A concurrent read of the status may save the container's exit in one of the files that are removed here.
	defer r.exits.Lock(id)()

	return r.config.removeFiles(id)
}

// removeFromRuntime also stops the container. containerd refuses one that has just ended until it has noticed that,
// so the call is repeated for a container that counts as running.
func (r *Runtime) removeFromRuntime(ctx context.Context, id string) error {
	ctx, cancel := changeContext(ctx)
	defer cancel()

	pause := wait.Backoff{Min: 10 * time.Millisecond, Max: time.Second}

	for {
		existing, err := r.findContainer(ctx, id)
		if err != nil || existing == nil {
			return err
		}

		_, err = r.client.RemoveContainer(ctx, &criapi.RemoveContainerRequest{ContainerId: existing.GetId()})
		if err == nil || grpcstatus.Code(err) == codes.NotFound {
			return nil
		}

		if existing.GetState() != criapi.ContainerState_CONTAINER_RUNNING || pause.Sleep(ctx) != nil {
			return err
		}
	}
}
