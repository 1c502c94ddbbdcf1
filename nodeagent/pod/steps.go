package pod

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/sensitive"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/content"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// The worker of a pod carries out the steps that package plan computes. The sandbox is what the pod's containers share:
// namespaces, network and mounts. A run is one attempt of a container. A step that returns an error is retried as a
// problem of the node. For a fault of the pod itself, a step calls setStartError and returns nil.

// applySteps carries out steps in order until one fails. It returns how many succeeded,
// and whether the observed state has changed.
func (w *worker) applySteps(ctx context.Context, steps []plan.Step) (done int, progress bool, err error) {
	for _, s := range steps {
		if err := w.applyStep(ctx, s); err != nil {
			if errors.Is(err, runtime.ErrSandboxLost) {
				w.record.SandboxLoss.Begin(time.Now()) // a later plan answers with ResetSandbox
			}

			return done, true, fmt.Errorf("%s: %w", s, err)
		}

		done++

		// An asynchronous step wakes the worker itself when it has a result.
		progress = progress || !s.IsAsync()

		if w.observed.SandboxRecreated {
			break // createSandbox has just replaced the sandbox for which the other steps were planned
		}
	}

	return done, progress, nil
}

func (w *worker) applyStep(ctx context.Context, s plan.Step) error {
	switch s.Action {
	case plan.CreateSandbox:
		return w.createSandbox(ctx)
	case plan.RemoveSandbox:
		return w.removeSandbox(ctx)
	case plan.ResetSandbox:
		if err := w.cfg.Runtime.RemovePod(ctx, w.pod.Meta.UID); err != nil {
			return err
		}

		w.record.SandboxLoss.IsPending = false
	case plan.CreateContainer:
		return w.createContainer(ctx, s)
	case plan.StartContainer:
		return w.startContainer(ctx, s)
	case plan.SignalContainer:
		err := w.cfg.Runtime.Signal(ctx, w.runID(s), s.Arg)
		if errors.Is(err, runtime.ErrNotFound) {
			// The container is gone, so its cached status must be read again from the runtime.
			w.staleRuns[w.runID(s)] = true
			return nil
		}

		if err == nil {
			w.record.StartGracePeriod(s, time.Now())
		}

		return err
	case plan.RemoveContainer:
		if err := w.cfg.Runtime.Remove(ctx, w.runID(s)); err != nil {
			return err
		}

		delete(w.observed.Runs, w.runID(s))
	case plan.PullImage:
		w.pullImage(ctx, s.Arg)
	case plan.FillVolumes:
		w.fillVolumes(ctx)
	case plan.RunCheck:
		w.runCheck(ctx, s)
	case plan.DrainConnections:
		w.drainConnections(ctx)
	case plan.RunPreStop:
		w.runPreStop(ctx)
	}

	return nil
}

func (w *worker) runID(s plan.Step) string {
	return plan.RunID(w.pod.Meta.UID, s.Container, s.Attempt)
}

// createSandbox sets up the sandbox, or adopts the existing one.
//
// A refused setting, such as an unknown sysctl, is a fault of the pod, but only a container can have a start error.
// So createSandbox keeps the error in w.refusedSetting, and sets SandboxReady although there is no sandbox. The plan
// goes on to createContainer, which tries the sandbox again and reports the start error.
func (w *worker) createSandbox(ctx context.Context) error {
	sandbox, err := w.setUpSandbox(ctx)

	isRefused := errors.Is(err, runtime.ErrCannotStart)
	if err != nil && !isRefused {
		return err
	}

	isAdopted := !isRefused && !sandbox.Fresh
	wasRefused := w.refusedSetting != nil
	hadContainers := len(w.observed.Runs) > 0 || len(w.record.Containers) > 0

	// Earlier containers have lost their sandbox unless it was adopted. If the previous call was refused, that loss is
	// already handled, and no container has started since.
	w.observed.SandboxRecreated = hadContainers && !isAdopted && !wasRefused
	w.observed.SandboxReady = true
	w.observed.IP = sandbox.IP
	w.sandbox = sandbox
	w.refusedSetting = err

	return nil
}

// setUpSandbox prepares the mounts and the network of the pod.
func (w *worker) setUpSandbox(ctx context.Context) (Sandbox, error) {
	if err := w.awaitPredecessors(ctx); err != nil {
		return Sandbox{}, err
	}

	lacks, err := w.cfg.Lacks(ctx)
	if err != nil {
		return Sandbox{}, err
	}

	if missing, ok := lacks.Find(w.pod.Spec.Needs()); ok {
		return Sandbox{}, &runtime.SettingError{
			Field:   missing.Setting(),
			Message: fmt.Sprintf("the node lacks the capability %s: %s", missing, lacks[missing]),
			Advice:  "repair the node, or delete the pod, so that it is replaced on another one",
		}
	}

	mounted, err := w.cfg.Storage.Mount(ctx, &w.pod)
	if err != nil {
		return Sandbox{}, err
	}

	w.mounted = mounted

	// On a node without user namespaces, the pod runs without one. If its policy requires one, it was refused above.
	return w.cfg.Network.Setup(ctx, w.pod.Meta.UID, SandboxSpec{
		Hostname:     w.pod.Spec.ChooseHostname(w.pod.Meta.Name),
		HostNetwork:  api.Deref(w.pod.Spec.HostNetwork),
		Sysctls:      w.pod.Spec.Sysctls,
		Workload:     api.WorkloadOf(&w.pod),
		Member:       w.pod.Spec.Member(),
		IsRestricted: w.pod.Spec.Restricted,
		HadAddress:   w.observed.IP != "" || w.pod.Status.IP != "",

		AllowsMetadata: w.pod.Spec.Policy.Metadata,
		UserNamespace:  !lacks.Has(api.CapabilityUserNamespaces) && hasUserNamespace(w.pod.Spec.PodTemplate),
		SharesIDs:      w.needsSharedIDs(),

		HasLocalClients: hasLocalClients(w.pod.Spec.PodTemplate),
	})
}

// describeSandbox returns what the containers of the pod share, for the runtime.
func (w *worker) describeSandbox() runtime.Sandbox {
	sandbox := w.sandbox.Sandbox
	sandbox.Name = w.pod.Meta.Name
	sandbox.HostNetwork = api.Deref(w.pod.Spec.HostNetwork)
	sandbox.Sysctls = w.pod.Spec.Sysctls

	for _, c := range w.pod.Spec.All() {
		sandbox.Privileged = sandbox.Privileged || api.Deref(api.Deref(c.Security).Privileged)
	}

	return sandbox
}

func (w *worker) removeSandbox(ctx context.Context) error {
	// A running copy writes to the volumes that are unmounted next.
	if w.filler.stop != nil {
		w.filler.stop()
	}

	if err := w.cfg.releaseSandbox(ctx, w.pod.Meta.UID); err != nil {
		return err
	}

	w.observed.SandboxRemoved = true
	w.observed.SandboxReady = false

	return w.cfg.Files.remove(w.pod.Meta.UID)
}

// releaseSandbox removes what the runtime keeps for a pod, which may use its network, and then the network and the
// mounts.
func (c *Config) releaseSandbox(ctx context.Context, uid string) error {
	if err := c.Runtime.RemovePod(ctx, uid); err != nil {
		return err
	}

	c.Devices.Release(uid)

	if err := c.Network.Teardown(ctx, uid); err != nil {
		return err
	}

	return c.Storage.Unmount(ctx, uid)
}

func (w *worker) createContainer(ctx context.Context, s plan.Step) error {
	if w.refusedSetting != nil { // a kernel module may have been loaded meanwhile
		if err := w.createSandbox(ctx); err != nil {
			return err
		}

		if w.refusedSetting != nil {
			w.setStartError(s, w.refusedSetting)
			return nil
		}
	}

	if w.filler.err != nil {
		w.handleFillError(s)
		return nil
	}

	if err := w.cfg.Drivers.Check(ctx, w.pod.Meta.UID); err != nil {
		return err
	}

	// This may wait for a server, so it comes before the start slot, which other pods need.
	identity, err := w.mountIdentity(ctx)
	if err != nil {
		return err
	}

	release, err := w.acquireStartSlot(ctx)
	if err != nil {
		return err
	}
	defer release()

	implicit := slices.Concat(w.listDriverMounts(s.Container), identity) // mounts that are not in the spec

	values, spareBytes, err := w.loadContents(ctx, s)
	if errors.Is(err, content.ErrTooLarge) {
		w.setStartError(s, &runtime.SettingError{
			Field:   "files",
			Message: trimKind(err, content.ErrTooLarge),
			Advice:  "put large files into the image or a volume",
		})

		return nil
	}

	if err != nil {
		return err
	}

	unmount, err := w.cfg.Storage.MountHostPaths(&w.pod, s.Container)
	defer unmount()

	if errors.Is(err, runtime.ErrCannotStart) {
		w.setStartError(s, err)
		return nil
	}

	if err != nil {
		return err
	}

	contents, mounts, err := w.writeContents(s.Container, values, implicit)
	if errors.Is(err, errInvalidReference) || errors.Is(err, runtime.ErrCannotStart) {
		w.setStartError(s, err)
		return nil
	}

	if err != nil {
		return err
	}

	c, err := w.newContainer(s, w.addNodeDevices(s.Container, mounts), contents, spareBytes)
	if err != nil {
		w.setStartError(s, err)
		return nil
	}

	if err := w.assignDevices(s, &c); err != nil {
		return err
	}

	if c.LogPath != "" {
		// The log of the previous attempt always stays, because it shows why the container restarts.
		w.removeOldLogs(s.Container, s.Attempt-1)

		if err := os.MkdirAll(filepath.Dir(c.LogPath), 0o755); err != nil {
			return err
		}

		w.recordLogOwner()
	}

	err = w.cfg.Runtime.Create(ctx, c)
	switch {
	case errors.Is(err, runtime.ErrCannotStart):
		w.setStartError(s, err)
		return nil
	case errors.Is(err, runtime.ErrNotFound):
		delete(w.observed.Images, w.pod.Spec.All()[s.Container].Image) // the image was removed meanwhile
		return err
	case err != nil:
		return err
	}

	w.observed.Runs[c.ID] = runtime.Status{ID: c.ID, Pod: c.Pod, Labels: c.Labels, State: runtime.Created}

	return nil
}

// newContainer returns the container as the runtime creates it. contents has the environment variables with values of
// configs and secrets. References such as $(NAME) may insert at most spareBytes. An error is permanent.
func (w *worker) newContainer(
	s plan.Step, mounts []runtime.Mount, contents map[string]string, spareBytes int,
) (runtime.Container, error) {
	spec := w.pod.Spec.All()[s.Container]
	limits := api.Deref(spec.Limits)
	imageEnv := w.observed.Images[spec.Image].Image.Env
	podEnv := describePod(&w.pod, w.observed.IP, w.cfg.NodeIP)
	podCPU, _ := w.pod.Spec.Requests()
	env := newEnvironment(imageEnv, podEnv, spec.Env, contents)

	c := runtime.Container{
		ID:             w.runID(s),
		Pod:            w.pod.Meta.UID,
		Image:          w.findImageName(spec.Image),
		Command:        env.expandAll(spec.Command),
		Args:           env.expandAll(spec.Args),
		Env:            env.list(),
		Secrets:        listSecretValues(spec, contents),
		Dir:            spec.WorkingDir,
		Mounts:         mounts,
		Sandbox:        w.describeSandbox(),
		Init:           api.Deref(spec.InitProcess),
		Held:           w.isHeld(s.Container),
		Security:       newSecurity(spec.Security),
		CPU:            spec.CPU.Milli(),
		CPULimit:       limits.CPU.Milli(),
		Memory:         spec.Memory.Bytes(),
		MemoryLimit:    spec.MemoryLimit(),
		PIDLimit:       int64(cmp.Or(api.Deref(limits.PIDs), api.DefaultPIDs)),
		PodCPU:         podCPU,
		PodMemoryLimit: w.pod.Spec.MemoryLimit(),
		Ulimits:        newUlimits(spec.Ulimits),
		Labels: map[string]string{
			plan.LabelNamespace: w.pod.Meta.Namespace,
			plan.LabelPod:       w.pod.Meta.Name,
			plan.LabelUID:       w.pod.Meta.UID,
			plan.LabelContainer: s.Container,
			plan.LabelAttempt:   strconv.Itoa(s.Attempt),
		},
	}
	c.Security.ForbidsRoot = w.pod.Spec.Policy.ForbidsRoot

	// The lender is the pod that this one replaces, and whose reserved memory it borrows.
	if w.lenderRemoved != nil {
		c.Memory = 0 // the lender still uses it, so the kernel must kill this container first
	}

	// The container must stop when the node loses the control plane and its run lease ends, so that the pod can safely
	// start on another node.
	if w.pod.Spec.OnIsolation == api.StopIsolated {
		c.Lease = w.cfg.LeaseFile
	}

	if w.cfg.Logs != "" {
		c.LogPath = LogPath(w.cfg.logDir(&w.pod), s.Container, s.Attempt)
	}

	if err := plan.CheckImageVolumes(&w.pod, s.Container, w.observed.Images[spec.Image].Image); err != nil {
		return c, err
	}

	if api.Deref(api.Deref(spec.Health).FromImage) {
		label, err := plan.EncodeImageCheck(spec.Image, w.observed.Images[spec.Image].Image.Check)
		if err != nil {
			return c, err
		}

		c.Labels[plan.LabelImageCheck] = label
	}

	return c, cmp.Or(env.check(spareBytes), env.checkSizes(spec))
}

func (w *worker) startContainer(ctx context.Context, s plan.Step) error {
	id := w.runID(s)
	if _, ok := w.observed.Runs[id]; !ok {
		return nil // it could not be created
	}

	release, err := w.acquireStartSlot(ctx)
	if err != nil {
		return err
	}
	defer release()

	if watcher, ok := w.cfg.Network.(ConnectionWatcher); ok {
		watcher.RecordStart(w.pod.Meta.UID)
	}

	st, err := w.startWithDevices(ctx, s)
	switch {
	case errors.Is(err, runtime.ErrCannotStart):
		w.setStartError(s, err)
		return nil
	case errors.Is(err, runtime.ErrNotFound):
		delete(w.observed.Runs, id)
		return nil
	case err != nil:
		return err
	}

	if st.Labels == nil { // setRun needs them for the container's name and attempt
		st.Labels = w.observed.Runs[id].Labels
	}

	w.setRun(st)

	// Delay the status report. Most pods are ready in a moment, and then cause one write instead of two.
	w.status.heldUntil = time.Now().Add(readinessWait)

	return nil
}

// acquireStartSlot waits until few enough containers start at the same time. Callers must
// call the returned function to release the slot.
func (w *worker) acquireStartSlot(ctx context.Context) (release func(), err error) {
	select {
	case w.startSlots <- struct{}{}:
		return func() { <-w.startSlots }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (w *worker) setStartError(s plan.Step, err error) {
	start := plan.StartError{Attempt: s.Attempt, At: time.Now(), Error: trimKind(err, runtime.ErrCannotStart)}

	setting, isOfSetting := errors.AsType[*runtime.SettingError](err)
	if isOfSetting {
		start.Error = setting.Error()
		start.Advice = setting.Advice
	}

	// A reference such as $(NAME) can put a secret into the command, which the error may quote. Without references, the
	// error is not redacted, so that it stays readable.
	spec := w.pod.Spec.All()[s.Container]
	if slices.ContainsFunc(slices.Concat(spec.Command, spec.Args), reference.MatchString) {
		start.Error = w.cfg.redactSecrets(&w.pod, []string{start.Error})[0]
	}

	if !isOfSetting {
		start.Error = sensitive.Mark(start.Error) // the runtime may quote the command
	}

	w.observed.StartErrors[s.Container] = start

	// This attempt has no output. The last log lines of an earlier run must not be reported with its error.
	w.observed.LogTails[s.Container] = nil
}

// trimKind returns the text of err without that of kind, because the message around it
// already has that part.
func trimKind(err, kind error) string {
	if _, after, ok := strings.Cut(err.Error(), kind.Error()+": "); ok {
		return after
	}

	return err.Error()
}

// isHeld reports whether the program of a container starts only when a client attaches.
func (w *worker) isHeld(container string) bool {
	return container == api.MainContainer && w.pod.Spec.OneOff.IsAttached()
}
