package pod

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/content"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// A debug container runs a command from another image beside a container of a pod, its target (decision 134). It
// belongs to a session, and not to the pod: its ID and labels keep it from the pod's worker, so it changes no status.

const (
	// debugPrefix starts the ID of a debug container, where that of a run has the UID of its pod.
	debugPrefix = "debug."
	// maxDebugContainers is how many a pod can have at a time. Each has the limits of its target once more.
	maxDebugContainers = 4
	// debugStartTimeout limits the start, which may have to unpack the image.
	debugStartTimeout = 5 * time.Minute
	// exitKilled is the exit code after SIGKILL.
	exitKilled = 128 + 9
	// debugRemovalTimeout limits the removal at the end of a session.
	debugRemovalTimeout = 30 * time.Second
)

var errDebugDiskUsage = errors.New("the debug container was killed: it had written most to a nearly full disk")

// DebugRequest is a command to run in a debug container.
type DebugRequest struct {
	UID    string // of the pod
	Target string // name of the container to join
	Image  string // which the API server has admitted
	Ticket string // see runtime.Fetch

	Command []string
	TTY     bool
	Streams runtime.ExecIO

	// Waiting is called with what the start waits for, and finally with "".
	Waiting func(reason string)
}

// Debug runs a command in a new debug container, and returns its exit code once the container is removed. It stops the
// command when ctx or the target ends.
func (m *Manager) Debug(ctx context.Context, req DebugRequest) (code int, err error) {
	view, _, _ := m.View(req.UID)

	// Without the sandbox, the container would be outside of the pod's user namespace.
	if !view.Containers[req.Target].Running || view.sandbox == nil {
		return 0, fmt.Errorf("container %s is %w: try again later", req.Target, runtime.ErrNotRunning)
	}

	lacks, err := m.cfg.Lacks(ctx)
	if err != nil {
		return 0, err
	}

	if cause, isLacking := lacks[api.CapabilityDebugContainers]; isLacking {
		return 0, fmt.Errorf("node %s lacks the capability %s: %s",
			view.pod.Spec.Node, api.CapabilityDebugContainers, cause)
	}

	var watcher sync.WaitGroup
	defer watcher.Wait()

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	c := newDebugContainer(view, req.Target)

	if !m.debugging.add(c.ID, debugSession{uid: view.UID, team: findTeam(view.pod), cancel: cancel}) {
		return 0, fmt.Errorf("the pod has %d debug containers, which is the limit: leave one of them",
			maxDebugContainers)
	}

	defer m.debugging.remove(c.ID)
	defer m.removeDebugContainer(context.WithoutCancel(ctx), c.ID)

	watcher.Go(func() {
		if m.awaitEnd(ctx, view.UID, req.Target, c.Target) {
			cancel(fmt.Errorf("container %s has ended, and the debug container with it", req.Target))
		}
	})

	code, err = m.runDebugContainer(ctx, view.pod, c, req)

	return code, cmp.Or(context.Cause(ctx), err)
}

// newDebugContainer returns a debug container without its image. It has the privileges and limits of its target, but
// none of its variables.
func newDebugContainer(view View, target string) runtime.Container {
	spec := view.pod.Spec.All()[target]
	limits := api.Deref(spec.Limits)

	security := newSecurity(spec.Security)
	security.ForbidsRoot = view.pod.Spec.Policy.ForbidsRoot
	security.NewRights = false // whoever chooses the image could bring a setuid program

	// It reserves no memory, so the kernel kills its processes before those of a container within its reservation.
	return runtime.Container{
		ID:             debugPrefix + rand.Text(),
		Pod:            view.UID,
		Target:         view.Containers[target].ID,
		Sandbox:        *view.sandbox,
		Security:       security,
		CPU:            spec.CPU.Milli(),
		CPULimit:       limits.CPU.Milli(),
		MemoryLimit:    spec.MemoryLimit(),
		PIDLimit:       int64(cmp.Or(api.Deref(limits.PIDs), api.DefaultPIDs)),
		PodMemoryLimit: view.pod.Spec.MemoryLimit(),
		Ulimits:        newUlimits(spec.Ulimits),
	}
}

// runDebugContainer gets the image, starts the container and runs the command in it.
func (m *Manager) runDebugContainer(
	ctx context.Context, p *api.Pod, c runtime.Container, req DebugRequest,
) (code int, err error) {
	img, err := m.ensureDebugImage(ctx, p, req)
	if err != nil {
		return 0, err
	}

	m.debugging.setImage(c.ID, img)

	c.Image = req.Image
	if api.IsNameOnNodes(img.Reference) {
		c.Image = img.Reference
	}

	req.Waiting("the debug container to start")

	if err := m.startDebugContainer(ctx, p, c, req.Target); err != nil {
		return 0, err
	}

	req.Waiting("")

	code, err = m.cfg.Runtime.Exec(ctx, c.ID, req.Command, req.TTY, req.Streams)

	// The kernel kills the command before the worker learns that the target has ended. Wait for that explanation.
	if err == nil && code == exitKilled {
		_ = wait.Sleep(ctx, time.Second)
	}

	return code, err
}

func (m *Manager) startDebugContainer(ctx context.Context, p *api.Pod, c runtime.Container, target string) error {
	// A runtime may complete a start that was abandoned, and that would race with the removal.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), debugStartTimeout)
	defer cancel()

	// The container gets /etc/hosts and /etc/resolv.conf of its target, which may be host paths. It needs no others, so
	// an error is left to the runtime.
	unmount, _ := m.cfg.Storage.MountHostPaths(p, target)
	defer unmount()

	if err := m.cfg.Runtime.Create(ctx, c); err != nil {
		return err
	}

	_, err := m.cfg.Runtime.Start(ctx, c.ID)

	return err
}

// ensureDebugImage brings the image onto the node, with the rights of the pod.
func (m *Manager) ensureDebugImage(ctx context.Context, p *api.Pod, req DebugRequest) (runtime.Image, error) {
	subject := "image " + req.Image
	setProgress := func(progress string) { req.Waiting(strings.TrimSuffix(subject+": "+progress, ": ")) }
	setProgress("")

	var values content.Values
	if p.Spec.PullSecret != "" && m.cfg.Contents != nil {
		var err error
		if values, err = m.cfg.Contents.Get(ctx, p); err != nil {
			return runtime.Image{}, err
		}
	}

	fetch := newDebugFetch(p, req.Image, values)
	fetch.Ticket = req.Ticket
	fetch.Since = time.Now()

	// Other pulls of the image call these, too, and must not wait for a client that does not read.
	progress := make(chan string, 1)
	offer := func(text string) {
		select {
		case progress <- text:
		default:
		}
	}

	fetch.Progress = func(done, total int64) { offer(formatProgress(done, total)) }
	fetch.Waiting = func(isWaiting bool) { offer(formatWait(isWaiting, p.Meta.Namespace)) }

	var img runtime.Image

	pulled := make(chan error, 1)
	go func() {
		var err error

		// The pod's own pull policy is about its images: with never, no tools could be pulled.
		img, err = m.cfg.Images.Ensure(ctx, fetch, api.PullIfAbsent)
		pulled <- err
	}()

	for shown := ""; ; {
		select {
		case text := <-progress:
			if text != shown {
				shown = text
				setProgress(text)
			}
		case err := <-pulled:
			return img, explainDebugPull(err)
		}
	}
}

// explainDebugPull adds the way out to a failed pull.
func explainDebugPull(err error) error {
	failure, isKnown := errors.AsType[*runtime.PullError](err)

	switch {
	case isKnown && failure.Advice != "":
		return fmt.Errorf("%w; %s", err, failure.Advice)
	case errors.Is(err, runtime.ErrRefused):
		return fmt.Errorf("%w; check its name: a private image needs the pod's pull secret to be for its registry", err)
	case errors.Is(err, runtime.ErrUnavailable):
		return fmt.Errorf("%w; check its name, or load it with: clusterd image load", err)
	}

	return err
}

// newDebugFetch is NewFetch for an image that is not in the pod's spec. A pull secret without the key registry is for
// the pod's own registry. Any other one, such as Docker Hub for busybox, must not get its password.
func newDebugFetch(p *api.Pod, image string, values content.Values) runtime.Fetch {
	fetch := NewFetch(p, image, values)

	ref, _ := api.ParseImage(image) // the API server has validated it
	_, namesRegistry := values[content.KindSecret+"/"+p.Spec.PullSecret][api.PullRegistryKey]

	if !namesRegistry && !slices.Contains(p.Spec.ListRegistries(), strings.ToLower(ref.Registry)) {
		fetch.Credentials = runtime.Credentials{}
	}

	return fetch
}

// awaitEnd returns true when a run of a container has ended, and false if ctx ends before.
func (m *Manager) awaitEnd(ctx context.Context, uid, container, runID string) bool {
	for {
		view, _, changed := m.View(uid)
		if run := view.Containers[container]; run.ID != runID || !run.Running {
			return true
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// removeAbandonedDebugContainers removes those without a session: their agent has ended, or their removal has failed.
func (m *Manager) removeAbandonedDebugContainers(ctx context.Context, all []runtime.Status) {
	for _, st := range all {
		if strings.HasPrefix(st.ID, debugPrefix) && !m.debugging.has(st.ID) {
			m.removeDebugContainer(ctx, st.ID)
		}
	}
}

func (m *Manager) removeDebugContainer(ctx context.Context, id string) {
	ctx, cancel := context.WithTimeout(ctx, debugRemovalTimeout)
	defer cancel()

	if err := m.cfg.Runtime.Remove(ctx, id); err != nil {
		m.cfg.Log.Warn("debug container not removed; retrying later", "container", id, "error", err)
	}
}
