package statefile

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// Saver writes the newest state to a file in the background. It retries a failed write, because
// the next change may be months away.
type Saver[T any] struct {
	writeFile func(T) error
	interval  time.Duration
	log       hclog.Logger

	unsaved   atomic.Pointer[func() T] // nil if the file is up to date
	wake      wait.Signal              // there is unsaved state
	flush     wait.Signal              // the next write must not wait for the interval
	closing   chan struct{}
	closed    chan struct{}
	hasFailed bool // the last write has failed
}

// StartSaver returns a Saver that writes at most once per interval, unless a flush is requested.
// Callers must close it.
func StartSaver[T any](path string, interval time.Duration, log hclog.Logger) *Saver[T] {
	return startSaver(func(state T) error { return Write(path, state) }, interval, log.With("path", path))
}

// StartJournalSaver is StartSaver for a journal.
func StartJournalSaver[V comparable](j *Journal[V], interval time.Duration, log hclog.Logger) *Saver[map[string]V] {
	return startSaver(j.Write, interval, log.With("path", j.Path))
}

func startSaver[T any](writeFile func(T) error, interval time.Duration, log hclog.Logger) *Saver[T] {
	s := &Saver[T]{
		writeFile: writeFile,
		interval:  interval,
		log:       log,
		wake:      wait.NewSignal(),
		flush:     wait.NewSignal(),
		closing:   make(chan struct{}),
		closed:    make(chan struct{}),
	}
	go s.run()

	return s
}

// Save schedules a write, and does not block. Another goroutine calls getState when the write is
// due, unless a later Save has replaced it.
func (s *Saver[T]) Save(getState func() T) {
	s.unsaved.Store(&getState)
	s.wake.Notify()
}

// RequestFlush makes a scheduled write start without waiting for the interval. It does not block. Call
// it when the server is lost, because a restarted node then has only the file.
func (s *Saver[T]) RequestFlush() {
	if s.unsaved.Load() != nil {
		s.flush.Notify()
	}
}

// Close writes unsaved state, without a retry.
func (s *Saver[T]) Close() {
	close(s.closing)
	<-s.closed
	s.write()
}

func (s *Saver[T]) run() {
	defer close(s.closed)

	for {
		select {
		case <-s.closing:
			return
		case <-s.wake:
		}

		s.write()

		select {
		case <-s.closing:
			return
		case <-s.flush:
		case <-time.After(s.interval):
		}
	}
}

func (s *Saver[T]) write() {
	getState := s.unsaved.Swap(nil)
	if getState == nil {
		return
	}

	err := s.writeFile((*getState)())
	if err != nil {
		if !s.hasFailed {
			s.log.Warn("state not saved; retrying", "error", err)
		}

		// A newer state that has arrived meanwhile must not be replaced by this one.
		s.unsaved.CompareAndSwap(nil, getState)
		s.wake.Notify()
	}

	s.hasFailed = err != nil
}
