//go:build linux

// Package reach finds out what the pods of a node fail to reach, from their TCP handshakes and DNS lookups.
//
// Packet sockets on the links of each pod have filters that pass only the packets that open or refuse the pod's
// connections. There, a packet has the address that the program has used, before any translation, and connections to
// localhost are visible. Sets of nftables could do the same, but the kernel scans each one every second.
//
// The sockets have two costs. The kernel shows them every packet of their pod, which adds about 5% to the CPU time of a
// ping-pong between programs that do nothing else; a shorter filter or PACKET_IGNORE_OUTGOING hardly changes that. And
// after a crash of the agent, the kernel closes them one by one, which delays the restart by 30 ms for each pod.
//
// Invariants:
//   - Watching never changes or holds back a packet, and an idle pod costs no CPU time.
//   - The start and the stop of a pod never wait for the kernel to close a socket.
//   - Memory and CPU time are bounded for each pod, so no pod can push out the failures of another.
//   - Packets that a socket has dropped never make a connection look unanswered.
package reach

import (
	"net/netip"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/conntable"
)

// readPause is the time between two reads of a pod's packets. With the size of a socket's buffer, it limits the
// work for one pod to about 1,000 connections a second.
const readPause = 100 * time.Millisecond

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
	running   sync.WaitGroup // goroutines that read or close sockets
}

// watch is the state of one pod.
type watch struct {
	sockets *sockets
	stop    chan struct{}

	mu      sync.Mutex
	history *history
}

// AddPod starts to watch a pod. It does nothing if the pod is watched already. Calls for one pod must not overlap.
func (w *Watcher) AddPod(p Pod) error {
	if w.find(p.UID) != nil {
		return nil
	}

	sockets, err := openSockets(p)
	if err != nil {
		return err
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	if w.byUID == nil {
		w.byUID = map[string]*watch{}
		w.byAddress = map[netip.Addr]*watch{}
	}

	added := &watch{sockets: sockets, stop: make(chan struct{}), history: newHistory(p)}
	w.running.Go(added.run)
	w.byUID[p.UID] = added
	w.byAddress[p.Address] = added

	return nil
}

func (w *Watcher) find(uid string) *watch {
	w.mu.RLock()
	defer w.mu.RUnlock()

	return w.byUID[uid]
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
	close(removed.stop)
	w.running.Go(removed.sockets.close)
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
func (w *Watcher) Read(uid string, hasExited bool) ([]api.FailedConnection, []api.LimitHit) {
	found := w.find(uid)
	if found == nil {
		return nil, nil
	}

	found.mu.Lock()
	defer found.mu.Unlock()

	found.readPackets()

	now := time.Now()
	failures := found.history.report(now, hasExited)

	return failures, found.history.listLimits(now, conntable.IsFull)
}

// run reads the pod's packets until the watch is closed.
func (w *watch) run() {
	for w.sockets.wait() == nil {
		w.mu.Lock()
		w.readPackets()
		w.mu.Unlock()

		select {
		case <-w.stop:
			return
		case <-time.After(readPause):
		}
	}
}

// readPackets adds the waiting packets to the history. Callers must hold mu.
func (w *watch) readPackets() {
	packets, isComplete := w.sockets.drain()
	now := time.Now()

	for _, p := range packets {
		w.history.recordPacket(p, now)
	}

	if !isComplete {
		w.history.forgetAttempts()
	}
}
