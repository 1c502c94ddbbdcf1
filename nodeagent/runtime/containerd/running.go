//go:build linux

package containerd

import (
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/detached"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// runningProcesses remembers the containers that their shims have reported as running. While the first process
// of a container lives, periodic calls need not ask its shim again. That saves memory: each request leaves garbage in
// the shim, and a shim's memory use grows permanently with its first garbage collection.
type runningProcesses struct {
	byID sync.Map // of runningProcess
}

type runningProcess struct {
	status   runtime.Status
	identity detached.Identity
}

// update remembers or forgets a container, depending on what its shim has reported.
func (r *runningProcesses) update(status runtime.Status) {
	if status.State != runtime.Running {
		r.forget(status.ID)
		return
	}

	identity, _ := detached.Identify(status.PID) // find notices if the process has just ended
	r.byID.Store(status.ID, runningProcess{status: status, identity: identity})
}

func (r *runningProcesses) forget(id string) { r.byID.Delete(id) }

// find returns the last reported status of a container, if its first process is still alive.
func (r *runningProcesses) find(id string) (runtime.Status, bool) {
	value, _ := r.byID.Load(id)

	known, ok := value.(runningProcess)
	if !ok {
		return runtime.Status{}, false
	}

	identity, err := detached.Identify(known.status.PID)

	// The PID alone could belong to another process by now.
	return known.status, err == nil && identity == known.identity
}
