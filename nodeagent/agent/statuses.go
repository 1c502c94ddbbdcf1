package agent

import (
	"context"
	"encoding/json"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// statusWriter writes the statuses of the node's pods to the API server. Statuses that
// arrive during a write are written together afterwards. So a node that starts many pods
// causes few transactions, and a single status is written without delay.
type statusWriter struct {
	client *client.Client
	wake   wait.Signal

	mu      sync.Mutex
	waiting []*statusWrite
}

type statusWrite struct {
	pod    *api.Pod
	done   chan struct{} // closed once stored and err are set
	stored *api.Pod
	err    error
}

func newStatusWriter(c *client.Client) *statusWriter {
	return &statusWriter{client: c, wake: wait.NewSignal()}
}

// put returns once the pod's status was written. The returned pod has the new revision, but may lack the spec.
func (s *statusWriter) put(ctx context.Context, p *api.Pod) (*api.Pod, error) {
	w := &statusWrite{pod: p, done: make(chan struct{})}
	s.mu.Lock()
	s.waiting = append(s.waiting, w)
	s.mu.Unlock()

	s.wake.Notify()

	select {
	case <-w.done:
		return w.stored, w.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

const (
	statusTimeout = 10 * time.Second
	maxStatuses   = 100 // in one transaction
)

// run writes statuses, one transaction at a time, until ctx ends.
func (s *statusWriter) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.wake:
		}

		for pending := s.take(); len(pending) > 0 && ctx.Err() == nil; pending = s.take() {
			s.write(ctx, pending)
		}
	}
}

func (s *statusWriter) take() []*statusWrite {
	s.mu.Lock()
	defer s.mu.Unlock()

	n := min(len(s.waiting), maxStatuses)
	pending := s.waiting[:n:n]
	s.waiting = s.waiting[n:]

	return pending
}

// write writes several statuses in one transaction. If the API server refuses one of
// them, it stores none, so each is then written alone to get its own result.
func (s *statusWriter) write(ctx context.Context, pending []*statusWrite) {
	var revision int64
	var err error
	if len(pending) > 1 {
		revision, err = s.writeBatch(ctx, pending)
	}

	// Unready is an outage and not the fault of one status, so single writes would only fail in the same way.
	isRefused := err != nil && !api.Is(err, api.Unready) && ctx.Err() == nil
	alone := len(pending) == 1 || isRefused

	for _, w := range pending {
		switch {
		case alone:
			w.stored, w.err = s.writeSingle(ctx, w.pod)
		case err != nil:
			w.err = err
		default:
			w.stored = &api.Pod{Kind: w.pod.Kind, Meta: w.pod.Meta, Status: w.pod.Status}
			w.stored.Meta.Revision = revision
		}

		close(w.done)
	}
}

func (s *statusWriter) writeSingle(ctx context.Context, p *api.Pod) (*api.Pod, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	return client.Of(s.client, api.Pods).PutStatus(ctx, p)
}

func (s *statusWriter) writeBatch(ctx context.Context, pending []*statusWrite) (revision int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	writes := make([]api.BatchWrite, len(pending))
	for i, w := range pending {
		b, err := json.Marshal(api.Pod{Kind: api.Pods.Name, Meta: w.pod.Meta, Status: w.pod.Status})
		if err != nil {
			panic(err) // every API type can be encoded
		}

		writes[i].Status = b
	}

	return s.client.Batch(ctx, writes)
}
