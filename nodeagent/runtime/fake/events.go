package fake

import (
	"context"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// pump sends events to one subscriber. It keeps at most one pending event per container,
// so a slow subscriber neither delays others nor misses a change.
type pump struct {
	mu      sync.Mutex
	pending []string
	wake    chan struct{}
	stop    context.CancelFunc
}

// notify sends an event about a container. The caller holds the runtime's mutex.
func (r *Runtime) notify(id string) {
	for p := range r.pumps {
		p.add(id)
	}
}

func (p *pump) add(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, have := range p.pending {
		if have == id {
			return
		}
	}

	p.pending = append(p.pending, id)
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

func (p *pump) take() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	ids := p.pending
	p.pending = nil

	return ids
}

// Events returns changes until ctx ends, or the runtime breaks or is closed.
func (r *Runtime) Events(ctx context.Context) (<-chan runtime.Event, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.down != nil {
		return nil, r.down
	}

	ctx, stop := context.WithCancel(ctx)
	p := &pump{wake: make(chan struct{}, 1), stop: stop}
	r.pumps[p] = true
	out := make(chan runtime.Event)
	go func() {
		defer close(out)
		defer r.unsubscribe(p)

		for {
			for _, id := range p.take() {
				select {
				case out <- runtime.Event{ID: id}:
				case <-ctx.Done():
					return
				}
			}

			select {
			case <-p.wake:
			case <-ctx.Done():
				return
			}
		}
	}()

	return out, nil
}

func (r *Runtime) unsubscribe(p *pump) {
	p.stop()
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.pumps, p)
}
