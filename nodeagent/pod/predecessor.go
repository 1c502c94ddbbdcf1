package pod

import (
	"fmt"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The servers start a pod only after the previous one with its ordinal or volume has ended. A restore makes them
// forget pods that still run, so the node keeps that order itself until it has stopped those. No lock protects a host
// directory, so its pods also wait for any that stops: that of a renamed app, or of a node that was cut off.

// predecessor is a forgotten or stopping pod that must be gone before another one starts.
type predecessor struct {
	name    string
	removed <-chan struct{} // closed when the pod has left nothing on the node
}

// hostClaim starts the claim of a host directory.
const hostClaim = "host "

// listClaims returns keys for the ordinal, the host directories and the volumes of a pod.
func listClaims(p *api.Pod) (claims []string) {
	if p.Spec.Ordinal != nil {
		claims = append(claims, fmt.Sprintf("ordinal %s/%s/%d", p.Meta.Namespace, p.Spec.App, *p.Spec.Ordinal))
	}

	p.Spec.EachMount(func(_, _ string, m api.Mount) {
		if isCollector := p.Spec.Target != ""; m.Host != "" && !api.Deref(m.ReadOnly) && !isCollector {
			claims = append(claims, hostClaim+m.Host)
		}
	})

	for _, use := range p.Spec.Uses() {
		claims = append(claims, fmt.Sprintf("volume %s/%s", p.Meta.Namespace, use.Name))
	}

	return claims
}

// findPredecessors returns the pods with one of the claims that must be gone first.
func (m *Manager) findPredecessors(claims []string) (found []predecessor) {
	for _, w := range m.pods {
		isClaimed := func(claim string) bool {
			isLeaving := w.isWithdrawn && !w.deleted
			if strings.HasPrefix(claim, hostClaim) {
				isLeaving = w.isWithdrawn || w.isStopping
			}

			return isLeaving && slices.Contains(claims, claim)
		}

		if slices.ContainsFunc(w.claims, isClaimed) {
			found = append(found, predecessor{name: w.name, removed: w.removed})
		}
	}

	return found
}

// checkPredecessors returns an error while a predecessor of the pod is on the node.
func (w *worker) checkPredecessors() error {
	for _, other := range w.predecessors {
		select {
		case <-other.removed:
		default:
			return fmt.Errorf("waits until pod %s has stopped, which has the same ordinal or data", other.name)
		}
	}

	return nil
}
