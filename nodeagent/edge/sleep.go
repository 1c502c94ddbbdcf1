//go:build linux

package edge

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/demand"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

const (
	// defaultHold is how long a request waits for a sleeping app. A longer timeout of its rule raises that, up to
	// maxHold. The request keeps its slots meanwhile, which bounds their number.
	defaultHold = 30 * time.Second
	maxHold     = 5 * time.Minute
	// minConnectDelay is the first delay between two tries to reach a pod that does not listen yet.
	minConnectDelay = 20 * time.Millisecond
)

var errNotAwake = &failure{
	status:  http.StatusServiceUnavailable,
	reason:  "not_awake",
	message: "The service has not started in time. Try again later.",
}

// scaling is the part of a backend for apps that scale by requests.
type scaling struct {
	meter    demand.Meter
	waitlist demand.Waitlist
	wakePort atomic.Uint32 // that its pods will have; 0 unless the app can sleep
}

// update takes the settings for a port of the service from its endpoints. Call it after the pods were set.
func (s *scaling) update(endpoints []*api.Endpoints, port string, hasPods bool) {
	var spec api.EndpointsSpec
	if len(endpoints) > 0 {
		spec = endpoints[0].Spec // all slices have the same settings
	}

	s.meter.Enable(spec.ReportsDemand)
	s.wakePort.Store(uint32(spec.WakePorts[port]))
	s.waitlist.SetHolding(spec.WakePorts[port] != 0 && !hasPods)
}

func (s *scaling) canSleep() bool { return s.wakePort.Load() != 0 }

// admitToSleepingApp applies the access rules of an app without pods, so that a refused client wakes nothing.
func (x *exchange) admitToSleepingApp(b *backend) *failure {
	if !b.scaling.canSleep() || !b.scaling.waitlist.IsHolding() {
		return nil
	}

	app := api.Deref(b.app.Load())
	if !x.table.access.Allows(x.client, b.service.namespace, app, uint16(b.scaling.wakePort.Load())) {
		return errAccessDenied
	}

	return nil
}

// beginDemand counts the request for its backend, until endDemand. Call it when the access rules have allowed it.
func (x *exchange) beginDemand() {
	if x.meter == nil {
		x.meter = &x.backend.scaling.meter
		x.meter.Begin()
	}
}

func (x *exchange) endDemand() {
	if x.meter != nil {
		x.meter.End()
	}
}

// sendWhenAwake is sendWithRetries for a request that waits if its app can sleep, and no pod takes it.
func (x *exchange) sendWhenAwake(ctx context.Context, out *http.Request, stickyID string) (*http.Response, error) {
	resp, err := x.sendWithRetries(ctx, out, stickyID)
	if !x.backend.shouldHold(err) {
		return resp, err
	}

	hold := x.beginHold(ctx, x.backend)
	defer hold.end()

	for x.backend.shouldHold(err) {
		if failed := x.admitToSleepingApp(x.backend); failed != nil {
			return nil, failed
		}

		x.beginDemand()

		if err := hold.wait(); err != nil {
			return nil, err
		}

		resp, err = x.sendWithRetries(ctx, out, stickyID)
	}

	return resp, err
}

// shouldHold reports whether a request that has failed with err waits for the app. No pod has received it then.
// A pod without a health check is ready before it listens, so a refused connection counts, too.
func (b *backend) shouldHold(err error) bool {
	if err == nil || !b.scaling.canSleep() {
		return false
	}

	return errors.Is(err, errNoReadyPods) || errors.Is(err, upstream.ErrConnect)
}

// hold is the time in which one request waits for an app.
type hold struct {
	// wait blocks until the next try may succeed. It fails when the time is over, or the request has ended.
	wait func() error
	end  func()
}

func (x *exchange) beginHold(ctx context.Context, b *backend) hold {
	began := time.Now()
	limit := min(max(x.proxy.holdTimeout, x.rule.timeout), maxHold)
	ctx, cancel := context.WithTimeoutCause(ctx, limit, errNotAwake)

	return hold{
		end: cancel,
		wait: func() error {
			if waitlist := &b.scaling.waitlist; waitlist.IsHolding() {
				waitlist.Wait(ctx, x.proxy.held.Notify)
			} else {
				_ = wait.Sleep(ctx, minConnectDelay+time.Since(began)/10) // fails only with ctx
			}

			return context.Cause(ctx)
		},
	}
}

// WaitForWakes returns the services for which requests are held, as soon as there is one. It names a service again
// each second while they are. It returns nil when ctx ends.
func (p *Proxy) WaitForWakes(ctx context.Context) (services []api.Ref) {
	for {
		hasSleeping := false

		for _, b := range p.table.Load().backends {
			hasSleeping = hasSleeping || b.scaling.canSleep()

			if len(services) < api.MaxWakes && b.scaling.waitlist.TakeWake() {
				services = append(services, api.Services.Ref(b.service.namespace, b.service.name))
			}
		}

		if len(services) > 0 {
			return services
		}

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
			Average:     int(reading.Average * 1000),
			IdleSeconds: int(reading.Idle.Seconds()),
			HasPods:     hasPods,
		})
	}

	return all
}
