package pod

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A new pod waits on its node for two kinds of predecessors, so that two pods do not write the same data:
//   - Forgotten pods with its ordinal or volume. The servers normally start a pod only after such a pod has ended, but
//     a restore from a snapshot makes them forget pods that still run.
//   - Stopping pods with the same writable host directory, which no lock protects. Examples are the pod of a renamed
//     app, or an old pod on a node that was cut off.

// renameTime is how long a pod waits to see whether another one with its host directory begins to stop. Terraform
// deletes a renamed app at about the same time as it creates the new one.
const renameTime = 5 * time.Second

// predecessor is a pod that must be gone before another one starts, if it is leaving.
type predecessor struct {
	name      string
	isLeaving *atomic.Bool
	removed   <-chan struct{} // closed when the pod has left nothing on the node
}

// hostKeyPrefix starts the key of a host directory.
const hostKeyPrefix = "host "

// listDataKeys returns keys for the ordinal, the host directories and the volumes of a pod.
func listDataKeys(p *api.Pod) (keys []string) {
	if p.Spec.Ordinal != nil {
		keys = append(keys, fmt.Sprintf("ordinal %s/%s/%d", p.Meta.Namespace, p.Spec.App, *p.Spec.Ordinal))
	}

	p.Spec.EachMount(func(_, _ string, m api.Mount) {
		// The directories of a per_node app, such as a log collector, belong to the node and are not its own data.
		if isPerNode := p.Spec.Target != ""; m.Host != "" && !api.Deref(m.ReadOnly) && !isPerNode {
			keys = append(keys, hostKeyPrefix+m.Host)
		}
	})

	for _, use := range p.Spec.Uses() {
		keys = append(keys, fmt.Sprintf("volume %s/%s", p.Meta.Namespace, use.Name))
	}

	return keys
}

// findPredecessors returns the forgotten pods with one of the keys, and all pods with one of the host directories.
func (m *Manager) findPredecessors(keys []string) (found []predecessor) {
	for _, w := range m.pods {
		// The servers no longer list a forgotten pod for this node, but have not reported its deletion.
		isForgotten := w.isWithdrawn && !w.deleted
		isShared := func(key string) bool {
			return slices.Contains(keys, key) && (isForgotten || strings.HasPrefix(key, hostKeyPrefix))
		}

		if slices.ContainsFunc(w.dataKeys, isShared) {
			found = append(found, predecessor{name: w.name, isLeaving: &w.isLeaving, removed: w.removed})
		}
	}

	return found
}

// awaitPredecessors returns an error if a predecessor of the pod is leaving, and still on the node after renameTime.
func (w *worker) awaitPredecessors(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, renameTime)
	defer cancel()

	for _, other := range w.predecessors {
		select {
		case <-other.removed:
		case <-ctx.Done():
		}

		// Check again, because the select above chooses at random if both are ready. A pod that is not leaving by now
		// is not being replaced: it shares the host directory, and waiting for it would never end.
		select {
		case <-other.removed:
		default:
			if other.isLeaving.Load() {
				return fmt.Errorf("waits until pod %s has stopped, which has the same ordinal or data", other.name)
			}
		}
	}

	return nil
}
