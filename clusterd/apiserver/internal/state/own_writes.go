package state

import (
	"bytes"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ownWrites has the pods that this server is writing, until the store's watch returns them
// to the cache. The cache then need not decode them. An entry matches only if it has the
// same bytes, so it does not matter which writer the entry comes from.
type ownWrites struct {
	mu      sync.Mutex
	objects map[string]*Object // by key
}

// add adds the pods of a transaction, before it is committed.
func (w *ownWrites) add(staged map[string]*Object) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for key, o := range staged {
		if o == nil || o.Pod == nil { // a deletion, or no decoded pod
			continue
		}

		if w.objects == nil {
			w.objects = map[string]*Object{}
		}

		w.objects[key] = o
	}
}

// remove removes the pods of a transaction that failed, or whose outcome is unknown.
func (w *ownWrites) remove(staged map[string]*Object) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for key, o := range staged {
		if o != nil && w.objects[key] == o { // otherwise it belongs to a later transaction
			delete(w.objects, key)
		}
	}
}

// clear removes all pods. After a load of the cache, the watch may not return them.
func (w *ownWrites) clear() {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.objects = nil
}

// take removes the pod of an entry and returns it as Decode would, with its Go type. It
// returns nil if this server has not written these bytes.
func (w *ownWrites) take(e store.Entry) *Object {
	written := w.removeMatching(e)
	if written == nil {
		return nil
	}

	pod := &api.Pod{
		Kind:   written.Kind.Info.Name,
		Meta:   *written.Meta,
		Spec:   written.Pod.Spec,
		Status: written.Pod.Status,
	}
	pod.Meta.Revision = e.Revision

	o := *written
	o.Pod = pod
	o.shared = pod
	o.Meta = &pod.Meta
	o.Value = nil
	o.setBody(e.Value)
	o.deriveFrom(pod)

	return &o
}

// removeMatching removes and returns the pod with the key and the bytes of an entry, or nil.
func (w *ownWrites) removeMatching(e store.Entry) *Object {
	w.mu.Lock()
	defer w.mu.Unlock()

	written := w.objects[e.Key]
	if written == nil || !bytes.Equal(written.Value, e.Value) {
		return nil
	}

	delete(w.objects, e.Key)

	return written
}
