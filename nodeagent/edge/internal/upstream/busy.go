//go:build linux

package upstream

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"
)

// ErrBusy means that a pod has not accepted the connection yet, and that another one may do so sooner. It comes
// with ErrConnect, but is no failure: callers pick a pod again.
var ErrBusy = errors.New("its listen queue is full")

// busyPeriod is a time in which a pod has accepted no connection, although the edge kept trying.
type busyPeriod struct{ since, until time.Time }

// shouldKeepWaiting reports whether a request tries this pod again, because it is busy and no other one in its pool is
// free. The pool has the ready pods behind a port of a service. A pod that has left it still gets the waiting requests
// that no other pod can take.
func (p *Pod) shouldKeepWaiting(ctx context.Context, err error) bool {
	return errors.Is(err, ErrBusy) && ctx.Err() == nil && !p.pool.hasFreePod()
}

// isBusy reports whether the pod has recently left a connection unanswered, and accepted none since.
func (p *Pod) isBusy() bool { return p.findBusyPeriod() != nil }

// findBusyPeriod returns the current busy period, or nil. A period expires after timeouts.Ejection, the time for which
// an unreachable pod is avoided, so that a pod which got no more requests is tried again.
func (p *Pod) findBusyPeriod() *busyPeriod {
	period := p.busy.Load()
	if period == nil || time.Since(period.until) >= p.timeouts.Ejection {
		return nil
	}

	return period
}

// selectConnectTimeout returns the timeout of the next connection. For a busy pod it is random. Connections that
// are repeated at the same instant all find the same room in the queue, and the kernel drops most of them after
// their handshake, when they can no longer go to another pod.
func (p *Pod) selectConnectTimeout() time.Duration {
	timeout := p.timeouts.Connect

	period := p.findBusyPeriod()
	if period == nil {
		return timeout
	}

	// It grows, so that a pod behind a slow link is reached, too.
	return timeout + rand.N(min(timeout/2+time.Since(period.since)/4, 2*timeout))
}

// recordUnanswered records a connection that has timed out, and returns what that means.
func (p *Pod) recordUnanswered() error {
	now := time.Now()

	period := &busyPeriod{since: now, until: now}
	if previous := p.findBusyPeriod(); previous != nil {
		period.since = previous.since
	}

	p.busy.Store(period)

	// A full listen queue and a dead node both drop the SYN. Only a probe of the node tells them apart.
	node := p.findNode()
	node.startProbe()

	if node.isDead() {
		return errNodeDead
	}

	if limit := p.timeouts.Accept; now.Sub(period.since) >= limit {
		return fmt.Errorf("it has accepted no connection for %s", limit)
	}

	return ErrBusy
}
