//go:build linux

package access

import (
	"context"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
)

const (
	saveRetryDelay = time.Second
	// pauseFactor limits the updates of the checkpoint and of the edge to about 5% of a CPU each.
	pauseFactor = 20
	// maxUpdatePause and maxRepairPause limit the pause after a task, because one that has waited for
	// the disk or a lock must not delay the next change of a rule.
	maxUpdatePause = time.Second
	maxRepairPause = 10 * time.Second
)

// Run saves the checkpoint, updates the edge, repairs the tables and expires DNS names, until
// ctx ends.
// The checkpoint is the file from which a restarted agent enforces the rules without a server. The tables are those of
// nftables.
func (f *Firewall) Run(ctx context.Context) error {
	// Watching one table is enough, because Watch reports the transactions of other programs on any table.
	repairs := nft.RepairLoop{
		Watch:     f.kernel.tables[ipv4].Watch,
		IsMissing: f.areTablesMissing,
		Check:     f.checkTables,
		Program:   f.programAgain,
		Wake:      f.failed,
		MaxPause:  maxRepairPause,
		Log:       f.log,
	}

	var wg sync.WaitGroup
	wg.Go(func() { runOnRequest(ctx, f.unsaved, f.saveOrRetry) })
	wg.Go(func() { runOnRequest(ctx, f.staleGate, f.publishGate) })
	wg.Go(func() { repairs.Run(ctx) })
	wg.Go(func() { f.expireNames(ctx) })
	wg.Wait()

	// A change during the last pause has not been saved yet.
	f.saveOrRetry()

	return ctx.Err()
}

// expireNames removes the addresses of DNS names when they expire, until ctx ends.
func (f *Firewall) expireNames(ctx context.Context) {
	for {
		if err := wait.Sleep(ctx, expiryStep); err != nil {
			return
		}

		f.mu.Lock()
		f.state.expireResolved(time.Now())
		f.programOrRetry()
		f.mu.Unlock()
	}
}

func (f *Firewall) saveOrRetry() {
	if err := f.save(); err != nil {
		f.log.Warn("checkpoint of access rules not saved; retrying", "error", err)
		time.AfterFunc(saveRetryDelay, f.unsaved.Notify)
	}
}

// publishGate gives the edge (the ingress proxy) its gate: the addresses of pods and nodes by which it identifies
// clients.
func (f *Firewall) publishGate() {
	f.mu.Lock()
	gate := f.state.buildGate()
	f.mu.Unlock()

	f.cfg.GateChanged(gate)
}

// areTablesMissing is the cheap check, which reads no rules. It reports whether a table is missing, or exists although
// none is planned. It is false if the lookup fails, or if the tables will be replaced anyway (!isCurrent).
func (f *Firewall) areTablesMissing() bool {
	f.mu.Lock()
	defer f.mu.Unlock()

	isAsPlanned, err := f.kernel.tablesMatchPlan()

	return f.kernel.isCurrent && err == nil && !isAsPlanned
}

// checkTables compares the tables with the plan. If they differ, the next change replaces them.
func (f *Firewall) checkTables() (isIntact bool) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if !f.kernel.isCurrent {
		return true // nothing is programmed yet, or the tables are replaced anyway
	}

	isIntact, err := f.kernel.isIntact()
	if isIntact && err == nil {
		return true
	}

	f.log.Warn("another program changed the access rules; restoring them", "error", err)
	f.kernel.invalidate()

	return false
}

// programAgain brings the kernel up to date, even if the last attempt has failed.
func (f *Firewall) programAgain() error {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.program()

	return f.failure
}

// runOnRequest calls task after each request, until ctx ends.
func runOnRequest(ctx context.Context, requests wait.Signal, task func()) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-requests:
		}

		startedAt := time.Now()
		task()

		pause := min(pauseFactor*time.Since(startedAt), maxUpdatePause)
		if err := wait.Sleep(ctx, pause); err != nil {
			return
		}
	}
}
