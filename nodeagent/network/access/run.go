package access

import (
	"context"
	"sync"
	"time"
)

const (
	retryDelay = time.Second
	// restFactor limits each background task to about 5% of a CPU. Other programs may change
	// their own firewall rules all the time, and reading large tables is expensive.
	restFactor = 20
	// maxUpdateRest and maxRepairRest limit that pause, because a task that has waited for the
	// disk or a lock must not delay the next change of a rule.
	maxUpdateRest = time.Second
	maxRepairRest = 10 * time.Second
)

// Run saves the checkpoint, updates the edge, repairs the tables and expires DNS names, until
// ctx ends.
func (f *Firewall) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	wg.Go(func() { runOnRequest(ctx, f.unsaved, maxUpdateRest, f.saveOrRetry) })
	wg.Go(func() { runOnRequest(ctx, f.staleGate, maxUpdateRest, f.publishGate) })
	wg.Go(func() { runOnRequest(ctx, f.suspect, maxRepairRest, func() { f.repair(f.kernel.isIntact) }) })
	wg.Go(func() { f.watchTables(ctx) })

	for sleep(ctx, expiryStep) {
		f.mu.Lock()
		f.state.expireResolved(time.Now())
		f.program()
		f.mu.Unlock()
	}

	wg.Wait()
	f.saveOrRetry()

	return ctx.Err()
}

func (f *Firewall) saveOrRetry() {
	if err := f.save(); err != nil {
		f.log.Warn("checkpoint of access rules not saved; retrying", "error", err)
		time.AfterFunc(retryDelay, func() { notify(f.unsaved) })
	}
}

func (f *Firewall) publishGate() {
	f.mu.Lock()
	gate := f.state.buildGate()
	f.mu.Unlock()
	f.cfg.GateChanged(gate)
}

// repair replaces the tables if they fail a check, or if programming them has failed.
func (f *Firewall) repair(check func() (bool, error)) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.kernel.isCurrent {
		ok, err := check()
		if ok && err == nil {
			return
		}

		f.log.Warn("another program changed the access rules; restoring them", "error", err)
		f.kernel.invalidate()
	}

	f.failure = nil
	f.program()
}

func (f *Firewall) watchTables(ctx context.Context) {
	for {
		err := f.kernel.tables[ipv4].Watch(ctx, func() {
			f.repair(f.kernel.hasTables) // cheap, so it need not wait for its turn
			notify(f.suspect)
		})
		if !sleep(ctx, retryDelay) {
			return
		}

		f.log.Warn("watching the firewall rules failed; retrying", "error", err)
	}
}

// runOnRequest calls task after each request, until ctx ends.
func runOnRequest(ctx context.Context, requests <-chan struct{}, maxRest time.Duration, task func()) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-requests:
			startedAt := time.Now()
			task()
			sleep(ctx, min(restFactor*time.Since(startedAt), maxRest))
		}
	}
}

// notify sends a request to runOnRequest, unless one is waiting.
func notify(requests chan<- struct{}) {
	select {
	case requests <- struct{}{}:
	default:
	}
}

// sleep waits for d, and reports whether ctx is still alive.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}

	return ctx.Err() == nil
}
