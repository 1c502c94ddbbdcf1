package basicauth

import (
	"context"
	"errors"
	"net/netip"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/locks"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// Percentages of the free slots in the queue that one client or namespace can take.
const (
	clientShare    = 20
	namespaceShare = 50
)

var errQueueFull = errors.New("too many pending logins")

// queue is a bounded fair queue for a fixed number of workers.
type queue struct {
	clients    *limit.Shares[netip.Addr] // bounds the waiting jobs of each client
	namespaces *limit.Shares[string]     // bounds the waiting jobs of each namespace
	heads      locks.Set                 // held by the first job of each client and of each namespace
	workers    chan struct{}             // has an element for each running job
}

func newQueue(workers, maxWaiting int) *queue {
	return &queue{
		clients:    limit.NewShares[netip.Addr](maxWaiting),
		namespaces: limit.NewShares[string](maxWaiting),
		workers:    make(chan struct{}, workers),
	}
}

// run waits for a worker and calls job. It fails if the queue is full, or ctx ends first.
func (q *queue) run(ctx context.Context, namespace string, client netip.Addr, job func()) error {
	hasSlot := q.clients.Acquire(client, clientShare)
	if !hasSlot {
		return errQueueFull
	}

	hasSlot = q.namespaces.Acquire(namespace, namespaceShare)
	if !hasSlot {
		q.clients.Release(client)
		return errQueueFull
	}

	stopWaiting := sync.OnceFunc(func() {
		q.namespaces.Release(namespace)
		q.clients.Release(client)
	})
	defer stopWaiting()

	// Only the first job of a client competes in its namespace, and only the first of a namespace for a worker.
	// So namespaces are served round-robin, and so are the clients of each.
	for _, key := range []string{namespace + "/" + client.String(), namespace} {
		unlock, err := q.heads.LockContext(ctx, key)
		if err != nil {
			return err
		}
		defer unlock()
	}

	select {
	case q.workers <- struct{}{}:
		defer func() { <-q.workers }()
	case <-ctx.Done():
		return ctx.Err()
	}

	stopWaiting()
	job()

	return nil
}
