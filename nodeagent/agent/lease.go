package agent

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/lease"
)

// Lease configures how the node keeps its run lease. The shims of the containers read it
// from the same file and use the same clock.
type Lease struct {
	Path  string      // file of the lease; empty: the lease is lost when the agent restarts
	Clock lease.Clock // nil: the kernel's time since boot
}

// leaseKeeper renews the node's run lease while a pod needs it.
// The lease is the leader's promise not to replace the node's stateful pods for some seconds. Those with
// on_isolation = "stop" are killed when it expires (decision 37).
type leaseKeeper struct {
	cfg   Lease
	renew func(context.Context) (time.Duration, error)
	wake  func() // makes the pods check the lease, because it was gained or has expired
	log   hclog.Logger

	needChanged wait.Signal // notified when needed has changed

	mu      sync.Mutex
	current lease.Lease
	needed  bool
}

func newLeaseKeeper(
	cfg Lease, renew func(context.Context) (time.Duration, error), wake func(), log hclog.Logger,
) *leaseKeeper {
	if cfg.Clock == nil {
		cfg.Clock = lease.Boot
	}

	k := &leaseKeeper{cfg: cfg, renew: renew, wake: wake, log: log, needChanged: wait.NewSignal()}
	if cfg.Path != "" {
		// The file may be missing, or from an earlier boot. Starting without a lease is safe: the pods wait for one.
		if l, err := lease.Read(cfg.Path); err == nil {
			k.current = l // pods that started on it keep running
		}

		_ = atomicfile.RemoveLeftovers(cfg.Path) // they only take space
	}

	return k
}

// Current returns the term of the lease and how long it remains valid.
// A term identifies a period in which the node has held the lease without a gap.
func (k *leaseKeeper) Current() (term int64, remaining time.Duration) {
	k.mu.Lock()
	defer k.mu.Unlock()

	return k.current.Term, max(0, k.current.Until-k.cfg.Clock())
}

// Need sets whether any pod needs the lease.
func (k *leaseKeeper) Need(needed bool) {
	k.mu.Lock()
	k.needed = needed
	k.mu.Unlock()

	k.needChanged.Notify()
}

func (k *leaseKeeper) isNeeded() bool {
	k.mu.Lock()
	defer k.mu.Unlock()

	return k.needed
}

// waitForNeed waits until a pod needs the lease or ctx ends. It reports whether it had to
// wait.
func (k *leaseKeeper) waitForNeed(ctx context.Context) (waited bool) {
	for ctx.Err() == nil && !k.isNeeded() {
		waited = true

		select {
		case <-ctx.Done():
		case <-k.needChanged:
		}
	}

	return waited
}

const (
	leaseTimeout = 3 * time.Second
	leaseRetry   = time.Second
)

// run renews the lease until ctx ends: five times per lease duration, and every second
// after a failure. While no pod needs the lease, it is left to expire.
func (k *leaseKeeper) run(ctx context.Context) {
	wasHeld := true
	hasFailed := false // the last renewal

	for {
		waited := k.waitForNeed(ctx)
		if ctx.Err() != nil {
			return
		}

		// A lease that has expired while no pod needed it is no reason for a warning.
		if waited {
			wasHeld = k.isHeld()
			hasFailed = false
		}

		delay, err := k.renewOnce(ctx)
		if err != nil && ctx.Err() == nil && !hasFailed {
			k.log.Warn("run lease not renewed; retrying", "error", err)
		}

		hasFailed = err != nil

		if isHeld := k.isHeld(); isHeld != wasHeld {
			if !isHeld {
				k.log.Warn("run lease expired; stopping the pods that may be replaced on other nodes")
			}

			wasHeld = isHeld
			k.wake()
		}

		if wait.Sleep(ctx, delay) != nil {
			return
		}
	}
}

func (k *leaseKeeper) isHeld() bool {
	_, remaining := k.Current()
	return remaining > 0
}

// renewOnce renews the lease. It returns the delay until the next renewal, also with an error.
func (k *leaseKeeper) renewOnce(ctx context.Context) (delay time.Duration, err error) {
	requestedAt := k.cfg.Clock() // the lease begins here, not when the answer arrives

	ctx, cancel := context.WithTimeout(ctx, leaseTimeout)
	defer cancel()

	length, err := k.renew(ctx)
	if err != nil {
		return leaseRetry, err
	}

	return length / 5, k.extend(requestedAt, requestedAt+length)
}

// extend stores a renewed lease. It writes the file first, so that the shims can read the lease before any pod relies
// on it. After a gap the lease has a new term, which tells the pods that they may have been replaced meanwhile.
func (k *leaseKeeper) extend(requestedAt, until time.Duration) error {
	k.mu.Lock()
	defer k.mu.Unlock()

	next := k.current
	if next.Until <= k.cfg.Clock() {
		// The clock gives each term of a boot another number, without a counter to store.
		next.Term = int64(requestedAt) + 1 // 0 means no lease
		k.log.Info("run lease gained")
		defer k.wake()
	}

	// An earlier promise of the leader still holds if this one is shorter.
	next.Until = max(next.Until, until)
	if k.cfg.Path != "" {
		if err := lease.Write(k.cfg.Path, next); err != nil {
			return err
		}
	}

	k.current = next

	return nil
}

// renewLease returns a function that asks the leader for the run lease of a node.
func (c control) renewLease(node string) func(context.Context) (time.Duration, error) {
	path := client.Path(api.Nodes.Info(), "", node) + "/lease"

	return func(ctx context.Context) (time.Duration, error) {
		var answer api.LeaseAnswer
		err := c.client.Call(ctx, http.MethodPost, path, nil, nil, &answer)

		return answer.Duration.D(), err
	}
}
