//go:build linux

// Package reach finds out what the pods of a node fail to reach, from their TCP handshakes and DNS lookups.
//
// Each pod has a packet socket in its own network namespace, whose filter passes only the packets that open or refuse
// the pod's connections. There, a packet has the address that the program has used, before any translation, and
// connections to localhost are visible. Sets of nftables could do the same, but the kernel scans each one every second.
//
// Invariants:
//   - Watching never changes or delays a packet, and an idle pod costs no CPU time.
//   - Memory and CPU time are bounded for each pod, so no pod can push out the failures of another.
//   - Packets that the socket has dropped never make a connection look unanswered.
package reach

import (
	"net/netip"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/conntable"
)

// readPause is the time between two reads of a pod's packets. With the size of the socket's buffer, it limits the
// work for one pod to about 1,000 connections a second.
const readPause = 100 * time.Millisecond

// Pod is a pod with a network namespace of its own.
type Pod struct {
	UID     string
	Address netip.Addr
	Net     string // path of its network namespace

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
}

// watch is the state of one pod.
type watch struct {
	socket *socket
	stop   chan struct{}
	reader sync.WaitGroup

	mu      sync.Mutex
	history *history
}

// AddPod starts to watch a pod. It does nothing if the pod is watched already.
func (w *Watcher) AddPod(p Pod) error {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.byUID[p.UID] != nil {
		return nil
	}

	socket, err := openSocket(p.Net)
	if err != nil {
		return err
	}

	if w.byUID == nil {
		w.byUID = map[string]*watch{}
		w.byAddress = map[netip.Addr]*watch{}
	}

	added := &watch{socket: socket, stop: make(chan struct{}), history: newHistory(p)}
	added.reader.Go(added.run)
	w.byUID[p.UID] = added
	w.byAddress[p.Address] = added

	return nil
}

// RemovePod forgets a pod, and releases its network namespace. An unknown pod is not an error.
func (w *Watcher) RemovePod(uid string) {
	w.mu.Lock()

	removed := w.byUID[uid]
	if removed != nil {
		delete(w.byUID, uid)
		delete(w.byAddress, removed.history.pod.Address)
	}

	w.mu.Unlock()

	if removed != nil {
		removed.close()
	}
}

// Close forgets all pods.
func (w *Watcher) Close() {
	w.mu.Lock()
	defer w.mu.Unlock()

	// The kernel takes several milliseconds to close a packet socket, which would add up and delay a restart.
	var closing sync.WaitGroup
	for _, removed := range w.byUID {
		closing.Go(removed.close)
	}

	closing.Wait()
	clear(w.byUID)
	clear(w.byAddress)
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
	w.mu.RLock()
	found := w.byUID[uid]
	w.mu.RUnlock()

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
	for w.socket.wait() == nil {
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
	now := time.Now()

	isComplete := w.socket.drain(func(data []byte) {
		if p, ok := parsePacket(data); ok {
			w.history.recordPacket(p, now)
		}
	})
	if !isComplete {
		w.history.forgetAttempts()
	}
}

func (w *watch) close() {
	close(w.stop)
	w.socket.close()
	w.reader.Wait()
}
