package membership

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// The holder of a node is the machine that got its current key. Decision 59 has the table of cases.

// A machine that has the key of a node but is not its holder has rebooted, has a new address, or is a copy. Only the
// holder can show which it is: if it still runs, it replaces its key when asked, which locks the copy out for good. The
// errors in this file only make the machine retry, until the holder is gone or an operator confirms that it is off.

// handoverDelay is how long a holder that is not known to be dead must be disconnected before a machine
// at another address replaces it. An upgrade of its nodeagent takes less time.
const handoverDelay = time.Minute

// checkHandover returns an error while next must not replace holder as the machine of a node.
func (m *Manager) checkHandover(
	ctx context.Context, snap *state.Snapshot, node *api.Node, holder, next pki.Machine,
) error {
	name := node.Meta.Name

	if holder == next {
		return nil
	}

	if slices.Contains(m.ConnectedNodes(), name) {
		m.silences.end(name)

		if err := m.RequestRenewal(ctx, name); err != nil { // the connection may predate a reboot
			m.Log.Debug("node not asked to replace its key", "node", name, "error", err)
		}

		return api.Errorf(pki.StatusContested, "the machine at %s is connected as node %s", holder, name)
	}

	// The same boot ID means the same running machine with a new address, so no pod can run twice.
	if holder.Boot == next.Boot {
		return nil
	}

	silent := m.silences.observe(name, time.Now())

	if err := checkCopiedData(snap, node, holder, next); err != nil {
		if silent == 0 { // the first attempt
			event := api.Event{Reason: api.ReasonRefused, Message: err.Error(), Warning: true}
			m.RecordEvent(node.Ref(), event)
		}

		return err
	}

	verdict := node.Status.Health.Verdict

	// If next has the holder's address, the holder cannot still be using it.
	isGone := holder.Address == next.Address || verdict == api.VerdictDead || verdict == api.VerdictLeft

	if !isGone && silent < handoverDelay {
		return api.Errorf(pki.StatusContested,
			"the machine at %s may still run as node %s: waiting until it is dead, or disconnected for %s",
			holder, name, handoverDelay)
	}

	return m.checkLeaseHasEnded(snap, name)
}

// checkCopiedData returns an error if next may be a copy of a holder that has data, or still runs stateful pods. Pods
// would start on the data as it was at the time of the copy, and no lease stops those with on_isolation = keep. So only
// an operator can rule that out. Two machines in one network share neither their IP address nor their MAC address.
// So if next has one of the holder's addresses, it is the same machine.
func checkCopiedData(snap *state.Snapshot, node *api.Node, holder, next pki.Machine) error {
	hasSameMAC := next.MAC != "" && next.MAC == holder.MAC
	if hasSameMAC || next.Address == holder.Address || node.Status.ConfirmedOff() {
		return nil
	}

	pod := findLivePod(snap, node.Meta.Name, api.KeepIsolated)

	var risk string

	if pod != nil {
		risk = "may still run " + pod.Ref().String()
	} else if owner := findDataOnNode(snap, node.Meta.Name); owner.Name != "" {
		risk = "may have newer data of " + owner.String()
	} else {
		return nil
	}

	return api.Errorf(pki.StatusContested,
		"the machine at %s may be a copy of the one at %s, which %s: "+
			"if that one is off or is this one, run clusterd node confirm-off %s",
		next, holder, risk, node.Meta.Name)
}

// findDataOnNode returns a local volume of a node, or an app that has its host directories there, or the zero value.
func findDataOnNode(snap *state.Snapshot, node string) (owner api.Ref) {
	snap.EachWhere(state.Volumes, "node", node, func(o *state.Object) bool {
		if !o.Meta.IsDeleting() {
			owner = o.Ref()
		}

		return owner.Name == ""
	})

	snap.Each(state.Apps.Prefix(""), "", func(o *state.Object) bool {
		if owner.Name == "" && slices.Contains(state.View[*api.App](o).Status.Rollout.HostNodes, node) {
			owner = o.Ref()
		}

		return owner.Name == ""
	})

	return owner
}

// checkLeaseHasEnded returns an error while the previous machine of a node may run pods on its run lease, the leader's
// timed permission for stateful pods. The next machine would start them a second time, or report that they have ended.
func (m *Manager) checkLeaseHasEnded(snap *state.Snapshot, node string) error {
	if m.Leadership.Leases().Remaining(node) == 0 {
		return nil
	}

	pod := findLivePod(snap, node, api.StopIsolated)
	if pod == nil {
		return nil
	}

	return api.Errorf(api.Unready,
		"the previous boot or machine of node %s may still run %s: waiting until its run lease has ended",
		node, pod.Ref())
}

// findLivePod returns a pod of the node that has this on_isolation and has not ended, or nil.
func findLivePod(snap *state.Snapshot, node, onIsolation string) (found *api.Pod) {
	snap.EachWhere(state.Pods, "node", node, func(o *state.Object) bool {
		pod := state.View[*api.Pod](o)
		if pod.Spec.OnIsolation == onIsolation && !pod.Status.Phase.HasEnded() {
			found = pod
		}

		return found == nil
	})

	return found
}

// silences has since when the holders of nodes are disconnected, as seen in the attempts of other machines
// to replace them. It is in memory, so that no clock can shorten the time. A new leader starts again.
type silences struct {
	mu    sync.Mutex
	nodes map[string]silence
}

type silence struct{ first, last time.Time }

// maxObservationGap is the longest time between two observations of one silence. In a longer gap, the
// holder may have been connected.
const maxObservationGap = 30 * time.Second

// observe records that the holder of a node is disconnected, and returns for how long it has been.
func (s *silences) observe(node string, now time.Time) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.nodes == nil {
		s.nodes = map[string]silence{}
	}

	observed := s.nodes[node]
	if now.Sub(observed.last) > maxObservationGap {
		observed.first = now
	}

	observed.last = now
	s.nodes[node] = observed

	return now.Sub(observed.first)
}

// end records that a machine is connected as the node.
func (s *silences) end(node string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	delete(s.nodes, node)
}
