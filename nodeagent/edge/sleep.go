//go:build linux

package edge

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/demand"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

const (
	// maxHold is the limit up to which the timeout of a rule raises api.DefaultHold. A held request still counts against
	// the limits of concurrent requests, which bounds how many are held.
	maxHold = 5 * time.Minute
	// minConnectDelay is the first delay between two tries to reach a pod that does not listen yet.
	minConnectDelay = 20 * time.Millisecond
)

// scaling is the part of a backend for apps that scale by requests, or are without a pod for another good reason.
type scaling struct {
	meter    demand.Meter
	waitlist demand.Waitlist
	canSleep atomic.Bool
	// awaitsPods is true if a pod will come when there is none: see isHoldRequested.
	awaitsPods atomic.Bool
}

// isHoldRequested reports whether the servers want requests to wait for a pod. holdPort is the backend's entry in
// HoldPorts, or 0. Earlier servers set that only for apps that can sleep, and name only the revision in a release.
func isHoldRequested(settings api.EndpointsSpec, holdPort uint16, hasPods bool) bool {
	return holdPort != 0 || (settings.Rollout.Revision != "" && !hasPods)
}

// update is called after the pods of the backend were set.
func (s *scaling) update(settings api.EndpointsSpec, holdPort uint16, hasPods bool) {
	awaitsPods := isHoldRequested(settings, holdPort, hasPods)

	s.meter.Enable(settings.ReportsDemand)
	s.canSleep.Store(holdPort != 0 && settings.ReportsDemand) // servers ignore the wake of an app that does not sleep
	s.awaitsPods.Store(awaitsPods)
	s.waitlist.SetHolding(awaitsPods && !hasPods)
}

// beginDemand counts the request for a backend, until endDemand. Call it when the access rules have allowed it. A
// request counts once, however often it is tried.
func (p *podPicker) beginDemand(b *backend) {
	if p.meter == nil {
		p.meter = &b.scaling.meter
		p.meter.Begin()
	}
}

func (p *podPicker) endDemand() {
	if p.meter != nil {
		p.meter.End()
		p.meter = nil
	}
}

// tryWhenAwake calls try, which sends a request to a backend. While that finds no pod of an app that awaits one,
// it waits and calls it again. Callers must call endDemand.
func (p *podPicker) tryWhenAwake(ctx context.Context, b *backend, ruleTimeout time.Duration, try func() error) error {
	shouldHold, err := b.tryOnce(try)
	if !shouldHold {
		return err
	}

	began := time.Now()

	ctx, cancel := context.WithTimeoutCause(ctx, min(max(p.proxy.holdTimeout, ruleTimeout), maxHold), errNotAwake)
	defer cancel()

	for ; shouldHold; shouldHold, err = b.tryOnce(try) {
		// A client that the access rules refuse must not wake the app, or keep it awake.
		if !p.mayReach(b) {
			return errAccessDenied
		}

		p.beginDemand(b)

		// Without a ready pod, wait for one, and let WaitForWakes report the service. Otherwise there is a pod that may
		// not listen yet, so poll it.
		if b.scaling.waitlist.IsHolding() {
			b.scaling.waitlist.Wait(ctx, p.proxy.held.Notify)
		} else {
			_ = wait.Sleep(ctx, minConnectDelay+time.Since(began)/10) // fails only with ctx
		}

		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
	}

	return err
}

// tryOnce calls try, and reports whether the request must wait for the app. A pod that shows a wrong certificate has
// started already.
func (b *backend) tryOnce(try func() error) (shouldHold bool, err error) {
	// One write can add the first pod and end the hold. A request that has just missed that pod must try again.
	wasAwaited := b.scaling.awaitsPods.Load()
	err = try()
	isAwaited := wasAwaited || b.scaling.awaitsPods.Load()

	return isAwaited && hasFoundNoPod(err) && !isCertificateError(err), err
}

// hasFoundNoPod reports whether a request has failed before any pod received it. A pod without a health check is
// ready before it listens, so a refused connection counts, too.
func hasFoundNoPod(err error) bool {
	return errors.Is(err, errNoReadyPods) || errors.Is(err, upstream.ErrConnect)
}

// WaitForWakes returns the services for which requests are held, as soon as there is one. It names a service again
// each second while they are. It returns nil when ctx ends.
func (p *Proxy) WaitForWakes(ctx context.Context) (services []api.Ref) {
	for {
		hasSleeping := false

		for _, b := range p.table.Load().backends {
			if !b.scaling.canSleep.Load() {
				continue
			}

			hasSleeping = true

			if len(services) < api.MaxWakes && b.scaling.waitlist.TakeWake() {
				services = append(services, api.Services.Ref(b.service.namespace, b.service.name))
			}
		}

		if len(services) > 0 {
			return services
		}

		// The timer repeats the wakes of requests that are still held. If no app can sleep, there are none to repeat.
		var repeat <-chan time.Time
		if hasSleeping {
			repeat = time.After(demand.WakeInterval)
		}

		select {
		case <-ctx.Done():
			return nil
		case <-p.held:
		case <-repeat:
		}
	}
}

// ReadDemand returns the requests of the services whose apps scale by them, with one entry for each port.
func (p *Proxy) ReadDemand() (all []api.Demand) {
	for _, b := range p.table.Load().backends {
		// The pods are read first. If there are none, each request that the meter does not show will be held.
		hasPods := len(b.pods.List()) > 0

		reading, ok := b.scaling.meter.Read()
		if !ok {
			continue
		}

		all = append(all, api.Demand{
			Namespace:   b.service.namespace,
			Service:     b.service.name,
			Open:        reading.Open,
			Average:     int(reading.Average * 1000), // the API counts in thousandths
			IdleSeconds: int(reading.Idle.Seconds()),
			HasPods:     hasPods,
		})
	}

	return all
}
