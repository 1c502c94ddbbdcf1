package fake

import (
	"context"
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// pod is what the containers of a pod share.
type pod struct{}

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

	if r.failure != nil {
		return r.failure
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
