// Package batch writes the changes that a controller has planned, in as few transactions as
// possible.
//
// Invariants: the writes of one transaction happen together or not at all, and only if its
// preconditions hold; no transaction exceeds the API's limits; an error names the objects that
// the API refuses, so that the controller can plan again without them.
package batch

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// maxObjects limits the objects that one transaction writes. It is half of what the API
// accepts, because a write also touches keys of other objects.
const maxObjects = api.MaxBatchWrites / 2

// maxBytes limits the bytes of objects in one transaction, unless it writes a single object.
// It is half of what the API accepts in a request.
const maxBytes = api.MaxRequest / 2

// Write is one write of a transaction, and the object that it changes.
type Write struct {
	Ref api.Ref
	Op  api.BatchWrite
}

// Create returns a write that creates an object. It fails if the object exists.
func Create[O api.Any](k *api.Kind[O], o O) Write {
	return Write{Ref: RefOf(k, o), Op: api.BatchWrite{Create: marshalObject(k, o)}}
}

// Put returns a write that creates an object or replaces its spec and labels.
func Put[O api.Any](k *api.Kind[O], o O) Write {
	return Write{Ref: RefOf(k, o), Op: api.BatchWrite{Put: marshalObject(k, o)}}
}

// PutStatus returns a write that replaces the status of an object.
func PutStatus[O api.Any](k *api.Kind[O], o O) Write {
	withoutSpec := map[string]any{"kind": k.Name, "meta": o.GetMeta(), "status": o.GetStatus()}
	return Write{Ref: RefOf(k, o), Op: api.BatchWrite{Status: marshal(withoutSpec)}}
}

// Delete returns a write that deletes an object. Apps, jobs, pods and other kinds that are
// deleted in two steps are only marked, until Finalize.
func Delete(ref api.Ref, uid string) Write {
	return Write{Ref: ref, Op: api.BatchWrite{Delete: &api.BatchDelete{Ref: ref, UID: uid}}}
}

// Finalize returns a write that removes an object whose resources have been released.
func Finalize(ref api.Ref, uid string) Write {
	return Write{Ref: ref, Op: api.BatchWrite{Delete: &api.BatchDelete{Ref: ref, UID: uid, Final: true}}}
}

// RestoreApp returns a write that declares an earlier spec of an app again, with the image
// digests of the rollout that has the given number.
func RestoreApp(ref api.Ref, declared client.Declared, rollout int64) Write {
	return Write{Ref: ref, Op: api.BatchWrite{Put: marshal(declared), Rollout: rollout}}
}

// CreatePods returns the writes that create pods. The pods of a revision differ only in name,
// UID and node, so the API server receives and checks everything else once.
// Pods of a per_node app also differ in Target, the only node that may run them, so they share no template.
func CreatePods(pods []*api.Pod) (writes []Write) {
	for len(pods) > 0 {
		first := pods[0]
		template := *first
		template.Meta.UID = ""
		template.Spec.Node = ""
		common := marshalObject(api.Pods, &template)

		// A write cannot be split later, so it must fit in one transaction. It has at least one pod, however large.
		limit := min(len(pods), maxObjects, maxBytes/len(common))
		n := 1
		for n < limit && pods[n].Spec.Revision == first.Spec.Revision && pods[n].Spec.Target == first.Spec.Target {
			n++
		}

		op := &api.BatchPods{Template: common, Pods: make([]api.BatchPod, n)}
		for i, pod := range pods[:n] {
			op.Pods[i] = api.BatchPod{Name: pod.Meta.Name, UID: pod.Meta.UID, Node: pod.Spec.Node}
		}

		writes = append(writes, Write{Ref: RefOf(api.Pods, first), Op: api.BatchWrite{CreatePods: op}})
		pods = pods[n:]
	}

	return writes
}

// RefOf returns the reference of an object, which may lack its kind.
func RefOf[O api.Any](k *api.Kind[O], o O) api.Ref {
	m := o.GetMeta()
	return k.Ref(m.Namespace, m.Name)
}

func marshalObject[O api.Any](k *api.Kind[O], o O) json.RawMessage {
	return marshal(o.WithKind(k.Name))
}

func marshal(v any) json.RawMessage {
	b, err := wire.Marshal(v)
	if err != nil {
		panic(err) // all API types can be marshalled
	}

	return b
}

// Apply sends the writes in order, split into as many transactions as necessary. Each requires that the object of r
// has not changed, and further preconditions. Writes that must not be visible before the others have to come last.
func Apply(ctx context.Context, r *reconcile.Request, writes []Write, further ...api.BatchPrecondition) error {
	for part := range splitWrites(writes, append([]api.BatchPrecondition{{Ref: r.Ref}}, further...)) {
		ops := make([]api.BatchWrite, len(part))
		for i, w := range part {
			ops[i] = w.Op
		}

		if err := r.Commit(ctx, ops, further...); err != nil {
			return locateRefusals(part, err)
		}
	}

	return nil
}

// Remove removes the deleted object of r for good, unless it has changed.
func Remove(ctx context.Context, r *reconcile.Request, further ...api.BatchPrecondition) error {
	uid := r.Snapshot.Find(r.Ref).GetMeta().UID
	if err := Apply(ctx, r, []Write{Finalize(r.Ref, uid)}, further...); err != nil {
		return fmt.Errorf("remove %s: %w", r.Ref, err)
	}

	r.Log.Info("object removed", "ref", r.Ref)

	return nil
}

// RequireNodesStayAway returns the preconditions that those of the nodes which are deleted, or confirmed to be off,
// have not returned. A plan needs them to give up pods or data there.
// An empty name comes from an object that has no node, and must not be taken for a deleted node.
func RequireNodesStayAway(snap *reconcile.Snapshot, names ...string) (preconditions []api.BatchPrecondition) {
	for _, name := range names {
		n := reconcile.Get(snap, api.Nodes, "", name)
		if isAway := n == nil || n.Status.ConfirmedOff(); isAway && name != "" {
			preconditions = append(preconditions, snap.RequireUnchanged(api.Nodes.Ref("", name)))
		}
	}

	return preconditions
}

// splitWrites splits writes into parts of at most maxObjects objects and maxBytes bytes. Every part checks the
// preconditions, so a write to one of their objects can make later parts fail. The first such write and all after it,
// the tail, therefore stay together if they fit in one part.
func splitWrites(writes []Write, preconditions []api.BatchPrecondition) iter.Seq[[]Write] {
	tail := slices.IndexFunc(writes, func(w Write) bool {
		return slices.ContainsFunc(preconditions, func(p api.BatchPrecondition) bool { return p.Ref == w.Ref })
	})

	return func(yield func([]Write) bool) {
		first := 0
		objects := 0
		bytes := 0
		for i, w := range writes {
			n, size := w.size()
			objects += n
			bytes += size

			isFull := objects > maxObjects || bytes > maxBytes
			splitsTail := i == tail && !fitInOnePart(writes[first:])

			if i > first && (isFull || splitsTail) {
				if !yield(writes[first:i]) {
					return
				}

				first = i
				objects = n
				bytes = size
			}
		}

		if first < len(writes) {
			yield(writes[first:])
		}
	}
}

func fitInOnePart(writes []Write) bool {
	var objects, bytes int
	for _, w := range writes {
		n, size := w.size()
		objects += n
		bytes += size
	}

	return objects <= maxObjects && bytes <= maxBytes
}

// size returns how many objects the write changes, and their total size in bytes.
func (w Write) size() (objects, bytes int) {
	if pods := w.Op.CreatePods; pods != nil {
		// The template is sent once, but the store gets a copy for each pod.
		return len(pods.Pods), len(pods.Pods) * len(pods.Template)
	}

	return 1, len(w.Op.Create) + len(w.Op.Put) + len(w.Op.Status)
}

// RecordEvents logs the events of a plan that was applied, and stores them with the object. An event that
// cannot be stored is dropped: the log has it.
func RecordEvents(ctx context.Context, r *reconcile.Request, ref api.Ref, events []api.Event) {
	for _, e := range events {
		r.Log.Info(e.Reason.Words(), "ref", ref, "message", e.Message)
		_ = r.Client.RecordEvent(ctx, ref, e) // the log has it
	}
}

// IsGone reports whether err means that the object does not exist, or was replaced by another
// one with the same name.
func IsGone(err error) bool { return api.Is(err, api.NotFound) || api.Is(err, api.Precondition) }
