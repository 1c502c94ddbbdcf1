// Package slots limits how much work runs at a time, so that no namespace can make another one wait.
package slots

import (
	"context"
	"sync"
)

// Pool has slots that namespaces share. A namespace that holds none always gets one, even beyond the size of the pool.
// So the zero value gives each namespace exactly one slot.
type Pool struct {
	Size         int
	PerNamespace int // the most slots that one namespace holds

	mu       sync.Mutex
	used     int
	held     map[string]int // by namespace
	released chan struct{}  // closed at the next release
}

// Acquire waits for a slot. If there is none yet, it first calls onWait, which may be nil. Callers must
// call release unless there is an error.
func (p *Pool) Acquire(ctx context.Context, namespace string, onWait func()) (release func(), err error) {
	for {
		released, ok := p.tryAcquire(namespace)
		if ok {
			return func() { p.release(namespace) }, nil
		}

		if onWait != nil {
			onWait()
			onWait = nil
		}

		select {
		case <-released:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (p *Pool) tryAcquire(namespace string) (released <-chan struct{}, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.held == nil {
		p.held = map[string]int{}
	}

	hasRoom := p.used < p.Size && p.held[namespace] < p.PerNamespace
	if hasRoom || p.held[namespace] == 0 {
		p.used++
		p.held[namespace]++

		return nil, true
	}

	if p.released == nil {
		p.released = make(chan struct{})
	}

	return p.released, false
}

func (p *Pool) release(namespace string) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.used--
	p.held[namespace]--

	if p.held[namespace] == 0 {
		delete(p.held, namespace)
	}

	if p.released != nil {
		close(p.released)
		p.released = nil
	}
}
