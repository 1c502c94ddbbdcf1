package fake

import (
	"context"
	"slices"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// subscription sends events to one subscriber. It keeps at most one pending event per container,
// so a slow subscriber neither delays others nor misses a change.
type subscription struct {
	mu      sync.Mutex
	pending []string
	wake    wait.Signal
	stop    context.CancelFunc
}

// notify sends an event about a container. The caller holds the runtime's mutex.
func (r *Runtime) notify(id string) {
	for s := range r.subscriptions {
		s.add(id)
	}
}

func (s *subscription) add(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if !slices.Contains(s.pending, id) {
		s.pending = append(s.pending, id)
		s.wake.Notify()
	}
}

func (s *subscription) take() []string {
	s.mu.Lock()
	defer s.mu.Unlock()

	ids := s.pending
	s.pending = nil

	return ids
}

// Events returns changes until ctx ends, or the runtime breaks or is closed.
func (r *Runtime) Events(ctx context.Context) (<-chan runtime.Event, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.failure != nil {
		return nil, r.failure
	}

	ctx, stop := context.WithCancel(ctx)
	s := &subscription{wake: wait.NewSignal(), stop: stop}
	r.subscriptions[s] = true

	out := make(chan runtime.Event)

	go func() {
		defer close(out)
		defer r.unsubscribe(s)

		for {
			for _, id := range s.take() {
				select {
				case out <- runtime.Event{ID: id}:
				case <-ctx.Done():
					return
				}
			}

			select {
			case <-s.wake:
			case <-ctx.Done():
				return
			}
		}
	}()

	return out, nil
}

func (r *Runtime) unsubscribe(s *subscription) {
	s.stop()

	r.mu.Lock()
	defer r.mu.Unlock()

	delete(r.subscriptions, s)
}

// endSubscriptions closes all channels of Events. The caller holds the runtime's mutex.
func (r *Runtime) endSubscriptions() {
	for s := range r.subscriptions {
		s.stop()
	}
}
