//go:build linux

// Package reach finds out what the pods of a node fail to reach, from their TCP handshakes and DNS lookups.
//
// Packet sockets on the links of each pod have filters that pass only the packets that open or refuse the pod's
// connections. There, a packet has the address that the program has used, before any translation, and connections to
// localhost are visible. Sets of nftables could do the same, but the kernel scans each one every second.
//
// The kernel shows the sockets every packet of their pod, which adds about 5% to the CPU time of its traffic. So they
// are open only on demand: see watch.needsSockets.
//
// Invariants:
//   - Watching never changes or holds back a packet, and the traffic of an old pod without failures costs nothing.
//   - The start and the stop of a pod never wait for the kernel to close a socket.
//   - Memory and CPU time are bounded for each pod, so no pod can push out the failures of another.
//   - Packets that a socket has dropped never make a connection look unanswered.
package reach

import (
	"fmt"
	"net/netip"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Pod is a pod with a network namespace of its own.
type Pod struct {
	UID     string
	Address netip.Addr
	Net     string // path of its network namespace
	Link    string // name of its link to the node, in that namespace

	// HasLocalClients is set if connections to localhost are expected to fail while the pod starts: those to a
	// sidecar, or those of a health check's command.
	HasLocalClients bool
	// ListListeners returns the addresses on which the pod accepts TCP connections.
	ListListeners func() []netip.AddrPort
}

// Watcher watches the pods of a node. The zero value is ready for use. Callers must close it.
type Watcher struct {
	mu        sync.RWMutex
	byUID     map[string]*watch
	byAddress map[netip.Addr]*watch
	running   sync.WaitGroup // goroutines that read sockets, and then close them
}

// AddPod starts to watch a pod. It does nothing if the pod is watched already. Calls for one pod must not overlap.
func (w *Watcher) AddPod(p Pod) error {
	if w.find(p.UID) != nil {
		return nil
	}

	counters, err := openCounters(p.Net)
	if err != nil {
		return fmt.Errorf("open the TCP counters: %w", err)
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	if w.byUID == nil {
		w.byUID = map[string]*watch{}
		w.byAddress = map[netip.Addr]*watch{}
	}

	added := &watch{running: &w.running, counters: counters, history: newHistory(p)}
	w.byUID[p.UID] = added
	w.byAddress[p.Address] = added

	return nil
}

func (w *Watcher) find(uid string) *watch {
	w.mu.RLock()
	defer w.mu.RUnlock()

	return w.byUID[uid]
}

// RecordStart must be called before a container of a pod starts, so that its first connection is seen. It ignores
// an unknown pod.
func (w *Watcher) RecordStart(uid string) error {
	found := w.find(uid)
	if found == nil {
		return nil
	}

	return found.recordStart(time.Now())
}

// RemovePod forgets a pod, and releases its network namespace a moment later. An unknown pod is not an error.
func (w *Watcher) RemovePod(uid string) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.remove(uid)
}

func (w *Watcher) remove(uid string) {
	removed := w.byUID[uid]
	if removed == nil {
		return
	}

	delete(w.byUID, uid)
	delete(w.byAddress, removed.history.pod.Address)
	removed.close()
}

// Close forgets all pods, and waits until their sockets are closed.
func (w *Watcher) Close() {
	w.mu.Lock()
	defer w.mu.Unlock()

	for uid := range w.byUID {
		w.remove(uid)
	}

	w.running.Wait()
}

// RecordLookup takes in the result of a DNS query. It ignores clients that are no pods.
func (w *Watcher) RecordLookup(client netip.Addr, l Lookup) {
	w.mu.RLock()
	found := w.byAddress[client]
	w.mu.RUnlock()

	if found == nil {
		return
	}

	found.mu.Lock()
	defer found.mu.Unlock()

	found.history.recordLookup(l, time.Now())
}

// Read returns what a pod fails to reach, the latest failure first, and whether it has hit a limit of connections.
// Set hasExited right after a container has failed: the program then has no more time to succeed, so the result
// includes the failures of its last moments.
//
// Callers must read each pod every few seconds, because that also opens and closes its sockets.
func (w *Watcher) Read(uid string, hasExited bool) ([]api.FailedConnection, []api.LimitHit) {
	found := w.find(uid)
	if found == nil {
		return nil, nil
	}

	return found.read(time.Now(), hasExited)
}
