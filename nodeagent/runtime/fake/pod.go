package fake

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// pod is what the containers of a pod share.
type pod struct {
	isLost    bool
	removeErr error // of RemovePod
}

// SetLacks sets the capabilities that the runtime does not have.
func (r *Runtime) SetLacks(lacks map[runtime.Capability]string) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.info.Lacks = lacks
}

// LoseSandbox makes Create return ErrSandboxLost for a pod until it is removed. Its containers keep running.
func (r *Runtime) LoseSandbox(uid string) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.pods[uid] = pod{isLost: true}
}

// BreakRemovePod makes RemovePod fail with err for a pod. Nil repairs that.
func (r *Runtime) BreakRemovePod(uid string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.pods[uid] = pod{removeErr: err}
}

// joinPod adds a new container to its pod.
func (r *Runtime) joinPod(c runtime.Container) error {
	if err := r.info.Check(c); err != nil {
		return err
	}

	shared := r.pods[c.Pod]
	if shared.isLost {
		return runtime.ErrSandboxLost
	}

	// For the first container, this creates the entry that Pods lists.
	r.pods[c.Pod] = shared

	return nil
}

// Verify fails only while the runtime is broken.
func (r *Runtime) Verify(ctx context.Context) error {
	_, err := r.Info(ctx)
	return err
}

// Info describes the runtime.
func (r *Runtime) Info(context.Context) (runtime.Info, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	return r.info, r.failure
}

// RemovePod forgets a pod.
func (r *Runtime) RemovePod(_ context.Context, uid string) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	if err := cmp.Or(r.failure, r.pods[uid].removeErr); err != nil {
		return err
	}

	for id, c := range r.containers {
		if c.spec.Pod == uid {
			return fmt.Errorf("remove pod %s: it still has the container %s", uid, id)
		}
	}

	delete(r.pods, uid)

	return nil
}

// Pods returns the pods that have had a container since their last RemovePod.
func (r *Runtime) Pods(context.Context) ([]string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	return slices.Sorted(maps.Keys(r.pods)), r.failure
}
