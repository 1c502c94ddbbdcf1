//go:build linux

package edge

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

// ListPending returns the sorted UIDs of the pods that get no new requests, but have not begun to answer all
// earlier ones. Those may wait in the pod's listen queue, which its stop signal would close.
func (p *Proxy) ListPending() (uids []string) {
	p.updateMu.Lock()
	defer p.updateMu.Unlock()

	p.addRemoved(nil)

	for _, pod := range p.removed {
		uids = append(uids, pod.UID)
	}

	slices.Sort(uids)

	return slices.Compact(uids)
}

// addRemoved remembers pods that get no new requests, and forgets those without pending ones. The caller holds
// updateMu.
func (p *Proxy) addRemoved(pods []*upstream.Pod) {
	p.removed = slices.DeleteFunc(append(p.removed, pods...), func(pod *upstream.Pod) bool { return !pod.HasPending() })
}
