//go:build linux

package cri

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc/connectivity"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// Each container has a keeper: a process that writes its log, records its start and end in a state file, and kills it
// when the node's run lease (its time-limited permission to run the pod) expires. A keeper holds a lock file while it
// lives. Both files are named after the container's ID. A container without a living keeper is "unkept".
// The agent itself writes a third file for each container, the record, with its settings and its main process.

// eventBuffer is how many events a subscriber may be behind, before it loses its subscription.
const eventBuffer = 1024

// watcher learns from the files of keepers when a container changes. It kills containers that have lost their
// keeper, because nothing would write their log or enforce their lease.
type watcher struct {
	config  Config
	inotify *os.File
	stop    context.CancelFunc
	running sync.WaitGroup

	mu          sync.Mutex
	subscribers map[chan runtime.Event]bool
	delayed     map[string]bool // IDs for which notifyLater has a timer
}

func startWatcher(c Config) (*watcher, error) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, err
	}

	w := &watcher{
		config:      c,
		inotify:     os.NewFile(uintptr(fd), "inotify"),
		subscribers: map[chan runtime.Event]bool{},
		delayed:     map[string]bool{},
	}

	// A keeper replaces its state by a rename. Its lock file is closed when it ends, even by SIGKILL.
	_, statesErr := unix.InotifyAddWatch(fd, c.statesDir(), unix.IN_MOVED_TO)
	_, keepersErr := unix.InotifyAddWatch(fd, c.keepersDir(), unix.IN_CLOSE_WRITE)

	if err := cmp.Or(statesErr, keepersErr); err != nil {
		return nil, errors.Join(err, w.inotify.Close())
	}

	ctx, stop := context.WithCancel(context.Background())
	w.stop = stop
	w.running.Go(func() { w.run(ctx) })

	return w, nil
}

func (w *watcher) close() error {
	w.stop()
	err := w.inotify.Close()
	w.running.Wait()

	return err
}

func (w *watcher) run(ctx context.Context) {
	defer w.unsubscribeAll()

	w.killAllUnkept()

	buffer := make([]byte, 4096)

	for {
		n, err := w.inotify.Read(buffer)
		if err != nil {
			return // it was closed
		}

		for rest := buffer[:n]; len(rest) > 0; {
			var event unix.InotifyEvent

			size, _ := binary.Decode(rest, binary.NativeEndian, &event) // the kernel writes whole events
			end := size + int(event.Len)

			w.handle(ctx, event.Mask, unix.ByteSliceToString(rest[size:end]))
			rest = rest[end:]
		}
	}
}

func (w *watcher) handle(ctx context.Context, mask uint32, id string) {
	switch {
	case mask&unix.IN_Q_OVERFLOW != 0:
		// Events were lost. Subscribers list all containers when their channel is closed.
		w.killAllUnkept()
		w.unsubscribeAll()
	case mask&unix.IN_CLOSE_WRITE != 0:
		w.running.Go(func() { w.handleEndOfKeeper(ctx, id) })
	case mask&unix.IN_MOVED_TO != 0:
		w.notify(id)
	}
}

// handleEndOfKeeper kills the container of an ended keeper, and notifies subscribers. It first waits for the keeper's
// lock, because the kernel reports the closed file before it releases the lock.
func (w *watcher) handleEndOfKeeper(ctx context.Context, id string) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	if waitUntil(ctx, func() bool { return !w.config.isKept(id) }) != nil {
		return // the ID has a new keeper
	}

	w.killIfUnkept(id)

	if state, err := w.config.loadState(id); state != nil || err != nil { // otherwise the container has not started
		w.notify(id)
	}
}

func (w *watcher) killAllUnkept() {
	ids, err := listNames(w.config.recordsDir())
	if err != nil {
		w.config.Log.Error("keepers of containers not checked", "error", err)
	}

	for _, id := range ids {
		w.killIfUnkept(id)
	}
}

func (w *watcher) killIfUnkept(id string) {
	// The record names the process, so nothing can be killed without it. A removed container has none.
	c, err := w.config.loadRecord(id)
	if err != nil || w.config.isKept(id) || !c.isAlive() {
		return
	}

	// The warning is only for a program that was started. If the start has failed, Start reports that.
	if state, _ := w.config.loadState(id); state != nil && state.Failure == nil {
		w.config.Log.Warn("keeper of a container ended; killing the container", "container", id)
	}

	if err := c.signal(unix.SIGKILL); err != nil {
		w.config.Log.Error("container without a keeper not killed", "container", id, "error", err)
	}
}

func (w *watcher) notify(id string) {
	if id == verifyID { // the test container of Verify
		return
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	for events := range w.subscribers {
		select {
		case events <- runtime.Event{ID: id}:
		default:
			delete(w.subscribers, events)
			close(events)
		}
	}
}

// notifyLater makes subscribers ask again for a container whose end the runtime has not reported yet. The delay grows
// with the time that they have already waited.
func (w *watcher) notifyLater(id string, waited time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.delayed[id] {
		return
	}

	w.delayed[id] = true

	time.AfterFunc(min(max(10*time.Millisecond, waited/2), time.Second), func() {
		w.mu.Lock()
		delete(w.delayed, id)
		w.mu.Unlock()

		w.notify(id)
	})
}

func (w *watcher) subscribe() chan runtime.Event {
	w.mu.Lock()
	defer w.mu.Unlock()

	events := make(chan runtime.Event, eventBuffer)
	w.subscribers[events] = true

	return events
}

func (w *watcher) unsubscribe(events chan runtime.Event) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.subscribers[events] {
		delete(w.subscribers, events)
		close(events)
	}
}

func (w *watcher) unsubscribeAll() {
	w.mu.Lock()
	defer w.mu.Unlock()

	for events := range w.subscribers {
		close(events)
	}

	clear(w.subscribers)
}

// Events returns the changes of containers until ctx or the connection to the runtime ends.
func (r *Runtime) Events(ctx context.Context) (<-chan runtime.Event, error) {
	// Info makes the connection ready. Otherwise WaitForStateChange below would end the subscription at once.
	if _, err := r.Info(ctx); err != nil {
		return nil, fmt.Errorf("subscribe to events: %w", err)
	}

	events := r.watcher.subscribe()

	go func() {
		r.conn.WaitForStateChange(ctx, connectivity.Ready)
		r.watcher.unsubscribe(events)
	}()

	return events, nil
}
