package pod

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A pod's worker keeps the status in w.record, which it saves on disk as a checkpoint. Two flags in w.observed depend
// on the API server's version of the pod:
//   - HoldStarts forbids starts in a pod that was loaded from a checkpoint, because the pod may have changed since.
//     The hold ends at the latest when that version arrives, or when the pod is orphaned.
//   - Orphaned means that the API server no longer has the pod, or considers it ended. The worker stops the pod, and
//     reports neither status nor events. Only a restore of the cluster undoes that.

const (
	statusTimeout    = 10 * time.Second
	maxStatusBackoff = 10 * time.Second
	// readinessWait is how long the report that a new pod runs waits for the pod to become ready. Most do,
	// and then cause one write instead of two.
	readinessWait = 250 * time.Millisecond
)

// statusReport tracks the reports of the pod's status to the API server. There is one
// write at a time. It always has the newest status and is retried until it succeeds.
type statusReport struct {
	podObserved bool   // the API server has reported the pod since this agent started
	acked       []byte // status that the API server has
	revision    int64  // the pod's Meta.Revision that belongs to acked
	writing     bool
	pending     bool // acked is outdated and the next write waits for nextStatusAt
	retry       retry
	heldUntil   time.Time // see readinessWait
}

// setPod takes in the pod as the API server has it at asOf.
//
// asOf is a revision of the whole store, which even a restore of the cluster moves forward. p.Meta.Revision is the
// revision of the pod's last change, which a restore sets back to its value in the snapshot.
func (w *worker) setPod(p api.Pod, asOf int64) {
	// The watch can lag behind the response to the worker's own write. p is then outdated.
	if asOf < w.status.revision {
		return
	}

	// An older pod at a newer revision of the store means that the cluster was restored from a snapshot. The API
	// server then has an orphaned pod again, so reports must resume for it to learn that the pod has stopped.
	if p.Meta.Revision < w.status.revision {
		w.observed.Orphaned = false
	}

	w.pod = p
	w.observed.HoldStarts = false
	w.status.podObserved = true
	w.setAcked(p.Status, p.Meta.Revision)

	switch phase := w.record.Status.Phase; {
	case p.Status.Phase.HasEnded() && !phase.HasEnded():
		w.orphan("the API server reports that the pod is " + string(p.Status.Phase))
	case phase.MayBecome(p.Status.Phase): // the checkpoint is older than the API server's status
		w.record.Status.Phase = p.Status.Phase
	}
}

func (w *worker) setAcked(st api.PodStatus, revision int64) {
	w.status.acked = encodeStatus(st)
	w.status.revision = revision
	w.observed.AckedPhase = st.Phase
}

// orphan makes the worker stop the pod without reporting its status any more.
func (w *worker) orphan(reason string) {
	if !w.observed.Orphaned {
		w.observed.Orphaned = true
		w.observed.HoldStarts = false // nothing is left to wait for, and a stopping pod does not start
		w.log.Info("stopping the pod: it no longer belongs to this node", "reason", reason)
	}
}

// eventQueue sends events to the API server one after another, in order.
type eventQueue struct {
	mu      sync.Mutex
	events  []api.Event
	sending bool
}

// add appends events and reports whether the caller must begin to send them.
func (q *eventQueue) add(events []api.Event) (startSending bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	q.events = append(q.events, events...)
	startSending = !q.sending
	q.sending = true

	return startSending
}

// next returns the oldest event. Without one, sending ends.
func (q *eventQueue) next() (e api.Event, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if len(q.events) == 0 {
		q.sending = false
		return e, false
	}

	e = q.events[0]
	q.events = q.events[1:]

	return e, true
}

// maxEarlyEvents is how many events are kept until the API server has reported the pod.
const maxEarlyEvents = 10

// reportEvents sends events to the API server. The end of the pod does not stop that,
// because the last events explain it.
func (w *worker) reportEvents(agentCtx context.Context, events []api.Event) {
	events = append(w.earlyEvents, events...)
	w.earlyEvents = nil
	if !w.status.podObserved { // after a reboot, the first events explain why the pod restarts
		w.earlyEvents = events[max(0, len(events)-maxEarlyEvents):]
		return
	}

	// Events are best effort, so they are dropped instead of piling up while no server answers.
	if len(events) == 0 || w.observed.APIUnreachable || w.observed.Orphaned {
		return
	}

	ref := w.pod.Ref()
	ref.Kind = api.Pods.Name // Ref only copies w.pod.Kind, even if that is empty

	startSending := w.events.add(events)
	if !startSending {
		return
	}

	w.async.Go(func() {
		for e, ok := w.events.next(); ok; e, ok = w.events.next() {
			w.cfg.API.Record(agentCtx, ref, e)
		}
	})
}

// reportStatus writes the status to the API server if it has changed, or if the pod's start awaits its confirmation.
//
// Two kinds of pods must not start once they were replaced: those with an ordinal, and those with on_isolation (what
// the node does with the pod when it loses the control plane). The API server refuses the status of a replaced pod, so
// an accepted write confirms that the pod may start. With on_isolation, the pod may be replaced whenever the node's run
// lease has expired. The confirmation therefore counts for one lease term, in which the lease is held without a gap.
func (w *worker) reportStatus(ctx context.Context) {
	if w.observed.Orphaned || !w.status.podObserved || w.status.writing {
		w.status.pending = false
		return
	}

	needsWrite := !bytes.Equal(encodeStatus(w.record.Status), w.status.acked) || w.record.HasUnackedStart(&w.pod)
	w.status.pending = needsWrite && time.Now().Before(w.nextStatusAt())
	if !needsWrite || w.status.pending {
		return
	}

	w.status.writing = true

	st := api.Clone(w.record.Status)
	leaseTerm := w.record.StartTerm(&w.pod)
	oldRevision := w.status.revision
	m := w.pod.Meta
	p := &api.Pod{
		Kind:   api.Pods.Name,
		Meta:   api.Meta{Name: m.Name, Namespace: m.Namespace, UID: m.UID},
		Spec:   w.pod.Spec,
		Status: st,
	}

	w.async.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, statusTimeout)
		defer cancel()

		stored, err := w.cfg.API.PutStatus(ctx, p)
		w.enqueue(func() { w.finishStatusWrite(st, leaseTerm, oldRevision, stored, err) })
	})
}

// nextStatusAt returns the earliest time for the next write of the status.
func (w *worker) nextStatusAt() time.Time {
	st := &w.record.Status
	hasJustStarted := st.Phase == api.PhaseRunning && w.observed.AckedPhase != api.PhaseRunning
	isUrgent := st.Ready || st.Reason != "" || w.record.HasUnackedStart(&w.pod)

	if hasJustStarted && !isUrgent && w.status.heldUntil.After(w.status.retry.at) {
		return w.status.heldUntil
	}

	return w.status.retry.at
}

// finishStatusWrite takes in the result of writing a status. leaseTerm is the term of the node's lease for which the
// write confirms the pod's start (see Record.StartTerm). oldRevision is the pod's known revision when the write began.
func (w *worker) finishStatusWrite(st api.PodStatus, leaseTerm, oldRevision int64, stored *api.Pod, err error) {
	w.status.writing = false
	switch api.CodeOf(err) {
	case 0: // no error
		w.observed.APIUnreachable = false
		w.status.retry.reset()
		w.record.AckStatus(st.Phase, leaseTerm)

		// The response is the newest state, unless setPod has got a later one during the write. If it has got none,
		// even a lower revision counts: a restore may have set the pod's own revision back.
		if w.status.revision == oldRevision || stored.Meta.Revision >= w.status.revision {
			w.setAcked(st, stored.Meta.Revision)
		}

		return
	case api.NotFound, api.Conflict, api.Precondition:
		// The pod was deleted, replaced or given up by the servers. No retry can succeed.
		w.orphan(err.Error())
		return
	}

	w.observed.APIUnreachable = true
	w.status.retry.fail()

	// The jitter keeps all pods from retrying together when a server returns.
	w.status.retry.at = w.status.retry.at.Add(rand.N(500 * time.Millisecond))

	level := hclog.Debug
	if !api.Is(err, api.Unready) && !errors.Is(err, context.DeadlineExceeded) {
		level = hclog.Warn // not just an unavailable server
	}

	w.log.Log(level, "pod status not written; retrying", "error", err)
}

// encodeStatus returns the part of a status that the agent decides, for comparisons.
func encodeStatus(st api.PodStatus) []byte {
	// Primary.Revision is left out, because a server sets it.
	if st.Primary != nil {
		st.Primary = &api.PrimaryReport{Since: st.Primary.Since}
	}

	b, err := json.Marshal(st)
	if err != nil {
		panic(err) // every API type can be encoded
	}

	return b
}
