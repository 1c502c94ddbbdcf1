//go:build linux

package reach

import (
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/conntable"
)

const (
	// youth is how long the sockets stay open after a container has started. It covers the check of a release.
	youth = time.Minute
	// readPause is the time between two reads of a pod's packets. With the size of a socket's buffer, it limits the
	// work for one pod to about 1,000 connections a second.
	readPause = 100 * time.Millisecond
)

// watch is the state of one pod.
type watch struct {
	running *sync.WaitGroup // of the Watcher

	mu        sync.Mutex
	history   *history
	counters  *counters
	sockets   *sockets  // nil while they are not needed
	startedAt time.Time // of the last container
	countedAt time.Time // when the counters last showed a new failure
	isClosed  bool
}

// needsSockets reports whether the pod is young, or has lately failed to connect. A failure in the history needs the
// sockets for as long as it is there, because only they see the success that ends it.
func (w *watch) needsSockets(now time.Time) bool {
	return now.Sub(w.startedAt) < youth || now.Sub(w.countedAt) < memory || w.history.hasFailedAddress()
}

func (w *watch) recordStart(now time.Time) error {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.startedAt = now

	return w.updateSockets(now)
}

func (w *watch) read(now time.Time, hasExited bool) ([]api.FailedConnection, []api.LimitHit) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.readPackets(now)
	failures := w.history.report(now, hasExited)

	if w.counters.readNewFailures() > 0 {
		w.countedAt = now
	}

	_ = w.updateSockets(now) // the pod's link may be missing for a moment, and the next read tries again

	return failures, w.history.listLimits(now, conntable.IsFull)
}

func (w *watch) close() {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.isClosed = true
	w.stopSockets()
	w.counters.close()
}

// updateSockets opens or closes the sockets. Callers must hold mu.
func (w *watch) updateSockets(now time.Time) error {
	isNeeded := !w.isClosed && w.needsSockets(now)
	if w.sockets != nil && (!isNeeded || w.sockets.hasLostLink()) {
		w.stopSockets()
	}

	if w.sockets != nil || !isNeeded {
		return nil
	}

	opened, err := openSockets(w.history.pod)
	if err != nil {
		return err
	}

	w.sockets = opened
	w.running.Go(func() { w.run(opened) })

	return nil
}

// stopSockets makes run close the sockets, if there are any. Callers must hold mu.
func (w *watch) stopSockets() {
	if w.sockets == nil {
		return
	}

	w.sockets.stop()
	w.sockets = nil
	w.history.forgetAttempts()
}

// run reads the pod's packets until the sockets are stopped.
func (w *watch) run(s *sockets) {
	defer s.close()

	for s.wait() == nil {
		w.mu.Lock()
		w.readPackets(time.Now())
		w.mu.Unlock()

		time.Sleep(readPause)
	}
}

// readPackets adds the waiting packets to the history. Callers must hold mu.
func (w *watch) readPackets(now time.Time) {
	if w.sockets == nil {
		return
	}

	packets, isComplete := w.sockets.drain()
	for _, p := range packets {
		w.history.recordPacket(p, now)
	}

	if !isComplete {
		w.history.forgetAttempts()
	}
}
