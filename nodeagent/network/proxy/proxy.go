// Package proxy distributes connections to a service's virtual IP, external address or node
// port to the service's pods. The kernel does the work: the proxy keeps an nftables table for
// each version of IP up to date with the services and their endpoints (see table.go).
//
// Invariants:
//   - Every change is one transaction per table, so a connection sees the rules before or after
//     it.
//   - The cost of a change depends on its size and not on the number of services.
//   - Only slots move whose pod is gone or has too many.
//   - A draining pod gets no new connections while another pod can take them.
//   - A restart drops no connection: the rules of the previous agent stay until a
//     server has sent the current services. What is saved on disk may be older. Without
//     earlier rules, connections to services are refused until then.
//   - A table that others have changed is restored.
//   - Everything happens in the network namespace of the thread that called Open.
package proxy

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Changes of services and endpoint slices.
type (
	ServiceEvent   = api.WatchEvent[*api.Service]
	EndpointsEvent = api.WatchEvent[*api.Endpoints]
)

// Config configures the proxy of a node.
type Config struct {
	Node     string       // name of this node
	Pods     netip.Prefix // addresses of all pods of the cluster
	Subnet   netip.Prefix // addresses of this node's pods
	Services netip.Prefix // virtual IPs of services

	// Applied is called with the newest revision of the endpoints that is programmed. It
	// is called again after an error.
	Applied func(ctx context.Context, revision int64) error
	// Programmed is called with the time that the kernel took for a change. May be nil.
	Programmed func(took time.Duration)
	Log        hclog.Logger
}

// Proxy programs the services of the cluster on one node. It is a mirror.ServiceSink.
type Proxy struct {
	cfg    Config
	log    hclog.Logger
	kernel kernel
	watch  func(ctx context.Context, changed func()) error // calls changed when others change rules
	close  func()

	mu        sync.Mutex
	services  map[api.Ref]*api.Service
	endpoints map[api.Ref]map[string]*api.Endpoints // by service and slice name
	dirty     map[api.Ref]bool                      // services that have changed
	allDirty  bool
	failure   error   // of the last attempt to program the services
	known     bool    // Reset was called
	revision  int64   // up to which all changes of endpoints are known; 0: they were read from disk
	mustAck   bool    // a bookmark has completed the revision, so it must be passed to Applied
	stale     Ruleset // frontends that have lost pods and may have stale connections

	settings       settings
	hasNewSettings bool // the tables must be replaced

	wake    chan struct{}
	applied chan int64
	sweeps  chan struct{}

	// The following fields belong to the goroutine of Run.
	rules           Ruleset
	owner           map[Frontend]api.Ref
	owned           map[api.Ref][]Frontend
	contested       map[api.Ref]bool // services that need a frontend which another service has
	ready           bool             // the table was programmed by this Proxy
	pause           time.Duration    // minimum time between two comparisons of the whole table
	inherited       Ruleset          // rules of the previous agent, whose slots are kept
	inheritedActive bool             // the inherited rules are still in the kernel
}

// Open creates the proxy for the network namespace of the calling thread. If there are no
// rules of an earlier proxy, pods can now reach addresses outside the cluster, and
// connections to services are refused.
func Open(cfg Config) (*Proxy, error) {
	for name, p := range map[string]netip.Prefix{"pods": cfg.Pods, "subnet": cfg.Subnet, "services": cfg.Services} {
		if !p.IsValid() || !p.Addr().Is4() {
			return nil, fmt.Errorf("%s must be an IPv4 network, got %s", name, p)
		}
	}

	k, err := openNetfilter(ranges{cfg.Pods, cfg.Subnet, cfg.Services})
	if err != nil {
		return nil, err
	}

	p := newProxy(cfg, k)
	p.watch = k.watch
	p.close = k.close
	if err := p.inheritRules(); err != nil {
		k.close()
		return nil, err
	}

	return p, nil
}

func newProxy(cfg Config, k kernel) *Proxy {
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}

	return &Proxy{
		cfg:       cfg,
		log:       cfg.Log.Named("proxy"),
		kernel:    k,
		close:     func() {},
		services:  map[api.Ref]*api.Service{},
		endpoints: map[api.Ref]map[string]*api.Endpoints{},
		dirty:     map[api.Ref]bool{},
		wake:      make(chan struct{}, 1),
		applied:   make(chan int64, 1),
		sweeps:    make(chan struct{}, 1),
		rules:     Ruleset{},
		owner:     map[Frontend]api.Ref{},
		owned:     map[api.Ref][]Frontend{},
		contested: map[api.Ref]bool{},
	}
}

// Close releases the handles to the kernel. The rules keep working.
func (p *Proxy) Close() { p.close() }

// Reset replaces all services and endpoints.
func (p *Proxy) Reset(services []*api.Service, endpoints []*api.Endpoints, revision int64) {
	p.mu.Lock()
	clear(p.services)
	clear(p.endpoints)

	for _, s := range services {
		p.services[refOf(s)] = s
	}

	for _, e := range endpoints {
		if e.Spec.Service != "" {
			p.putSlice(e)
		}
	}

	p.known = true
	p.allDirty = true
	p.revision = revision
	p.mustAck = revision > 0
	p.mu.Unlock()
	notify(p.wake)
}

// Service takes in a change of a service.
func (p *Proxy) Service(ev ServiceEvent) {
	if ev.Object == nil {
		return
	}

	p.mu.Lock()

	ref := refOf(ev.Object)
	p.services[ref] = ev.Object
	if ev.Type == api.EventDelete {
		delete(p.services, ref)
	}

	p.dirty[ref] = true
	p.mu.Unlock()
	notify(p.wake)
}

// Endpoints takes in a change of an endpoint slice.
func (p *Proxy) Endpoints(ev EndpointsEvent) {
	p.mu.Lock()
	if e := ev.Object; e != nil && e.Spec.Service != "" { // slices of an app without a service need no rules
		ref := serviceOf(e)
		if ev.Type == api.EventDelete {
			delete(p.endpoints[ref], e.Meta.Name)

			if len(p.endpoints[ref]) == 0 {
				delete(p.endpoints, ref)
			}
		} else {
			p.putSlice(e)
		}

		p.dirty[ref] = true
	}

	p.revision = max(p.revision, ev.ResumeFrom())
	p.mustAck = p.mustAck || ev.Type == api.EventBookmark
	p.mu.Unlock()
	notify(p.wake)
}

// refOf returns a reference without the kind.
func refOf(s *api.Service) api.Ref {
	return api.Ref{Namespace: s.Meta.Namespace, Name: s.Meta.Name}
}

func serviceOf(e *api.Endpoints) api.Ref {
	return api.Ref{Namespace: e.Meta.Namespace, Name: e.Spec.Service}
}

func (p *Proxy) putSlice(e *api.Endpoints) {
	ref := serviceOf(e)
	if p.endpoints[ref] == nil {
		p.endpoints[ref] = map[string]*api.Endpoints{}
	}

	p.endpoints[ref][e.Meta.Name] = e
}

// notify sends to a channel of size one, unless a value is already waiting.
func notify(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

const (
	retryDelay = time.Second
	// sweepPause is the delay before each sweep, so that packets on their way arrive, and
	// the minimum time between two sweeps.
	sweepPause    = 100 * time.Millisecond
	checkInterval = 5 * time.Minute // between comparisons of the table without an event
)

// inheritRules reads the rules of the previous agent. If there are none, it must not wait
// for Run to create the first ones: the kernel decides about address translation with the
// first packet of a connection, so a connection that a pod opens before would never be
// masqueraded.
func (p *Proxy) inheritRules() error {
	rules, exists, err := p.kernel.read()
	switch {
	case err != nil && !exists:
		return err
	case err != nil:
		p.log.Warn("rules of the previous agent not read; clients of sticky services may move to other pods",
			"error", err)
	}

	p.inherited, p.inheritedActive = rules, exists && err == nil
	if !exists { // masquerades, and refuses connections to services
		return p.kernel.replace(Ruleset{}, settings{})
	}

	return nil
}

// Run programs the services until ctx ends.
func (p *Proxy) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	changed := make(chan struct{}, 1)
	wg.Go(func() { p.reportApplied(ctx) })
	wg.Go(func() { p.sweepConnections(ctx) })

	if p.watch != nil {
		wg.Go(func() { p.watchTable(ctx, changed) })
	}

	retry := newStoppedTimer()
	nextCheck := time.NewTimer(checkInterval)
	defer retry.Stop()
	defer nextCheck.Stop()

	var noCheckBefore time.Time
	for {
		check := false
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-p.wake:
		case <-retry.C:
		case <-changed:
			if ok, err := p.kernel.exists(); ok || err != nil {
				nextCheck.Reset(time.Until(noCheckBefore))
			} else {
				check = true // the table was deleted, which is visible without reading it
			}
		case <-nextCheck.C:
			check = true
		}

		err := p.program(check)
		p.mu.Lock()
		p.failure = err
		p.mu.Unlock()

		if err != nil {
			p.log.Warn("programming the services failed; retrying", "error", err)
			p.ready = false // the next attempt replaces the whole table
			retry.Reset(retryDelay)
		}

		if check {
			noCheckBefore = time.Now().Add(p.pause)
			nextCheck.Reset(checkInterval)
		}
	}
}

func newStoppedTimer() *time.Timer {
	t := time.NewTimer(time.Hour)
	t.Stop()

	return t
}

// sendNewest replaces the value in a channel of size one. Only one goroutine may send.
func sendNewest[T any](ch chan T, v T) {
	select {
	case <-ch:
	default:
	}

	ch <- v
}

// Failure returns why the services could not be programmed, or nil.
func (p *Proxy) Failure() error {
	p.mu.Lock()
	defer p.mu.Unlock()

	return p.failure
}

func (p *Proxy) observeDuration(took time.Duration) {
	if p.cfg.Programmed != nil {
		p.cfg.Programmed(took)
	}
}

// program updates the kernel to the current services. With check, it first compares the
// table with the expected rules.
func (p *Proxy) program(check bool) error {
	p.mu.Lock()
	known := p.known
	fromDisk := p.revision == 0
	p.mu.Unlock()

	if !known || fromDisk && p.hasInheritedRules(check) {
		return nil // the inherited rules are the newest information
	}

	p.inheritedActive = false
	p.mu.Lock()
	plans := p.planServices()
	revision := p.revision
	mustAck := p.mustAck
	settings := p.settings
	p.ready = p.ready && !p.hasNewSettings
	p.mustAck = false
	p.hasNewSettings = false
	p.mu.Unlock()

	if p.ready && check {
		if ok, err := p.checkTable(p.rules); err != nil || !ok {
			p.log.Warn("another program changed the rules of services; restoring them", "error", err)
			p.ready = false
		}
	}

	d := p.applyPlans(plans)
	startedAt := time.Now()
	switch {
	case !p.ready:
		if err := p.kernel.replace(p.rules, settings); err != nil {
			return p.deferAck(mustAck, err)
		}

		p.ready = true
		p.inherited = nil
		p.requestSweep(maps.Clone(p.rules))
		p.observeDuration(time.Since(startedAt))
		p.log.Info("services programmed", "frontends", len(p.rules), "took", time.Since(startedAt))
	case len(d) > 0:
		if err := p.kernel.update(d); err != nil {
			return p.deferAck(mustAck, err)
		}

		p.observeDuration(time.Since(startedAt))
		p.requestSweep(d.listSweepTargets())

		if p.log.IsDebug() {
			p.log.Debug("services changed", "plan", d.String())
		}
	}

	if mustAck && revision > 0 {
		sendNewest(p.applied, revision)
	}

	return nil
}

// checkTable compares the table with rules, and sets the time until the next comparison.
// Others may change their own rules all the time, and reading a large table is expensive.
// After a damage, the next one may follow soon.
func (p *Proxy) checkTable(rules Ruleset) (intact bool, err error) {
	startedAt := time.Now()

	intact, err = p.kernel.intact(rules)
	p.pause = time.Since(startedAt)
	if intact {
		p.pause *= 20
	}

	return intact, err
}

// hasInheritedRules reports whether the rules of the previous agent are still in the
// kernel. They are newer than the services on disk.
func (p *Proxy) hasInheritedRules(check bool) bool {
	if !p.inheritedActive || !check {
		return p.inheritedActive
	}

	ok, err := p.checkTable(p.inherited)
	if err != nil || !ok {
		p.log.Warn(
			"another program changed the rules of services, and no server answers; restoring the services saved on disk",
			"error",
			err,
		)
	}

	return err == nil && ok
}

// requestSweep schedules a sweep of the connections to frontends.
func (p *Proxy) requestSweep(stale Ruleset) {
	if len(stale) == 0 {
		return
	}

	p.mu.Lock()
	if p.stale == nil {
		p.stale = Ruleset{}
	}

	maps.Copy(p.stale, stale)
	p.mu.Unlock()
	notify(p.sweeps)
}

// deferAck makes the next successful update acknowledge the revision that could not be
// programmed.
func (p *Proxy) deferAck(mustAck bool, err error) error {
	p.mu.Lock()
	p.mustAck = p.mustAck || mustAck
	p.mu.Unlock()

	return err
}

// reportApplied passes programmed revisions to Applied. It has its own goroutine, so that
// a slow server does not delay the next change.
func (p *Proxy) reportApplied(ctx context.Context) {
	for {
		var revision int64
		select {
		case <-ctx.Done():
			return
		case revision = <-p.applied:
		}

		if p.cfg.Applied == nil {
			continue
		}

		for err := p.cfg.Applied(ctx, revision); err != nil && ctx.Err() == nil; err = p.cfg.Applied(ctx, revision) {
			p.log.Debug("applied revision not reported; retrying", "revision", revision, "error", err)

			select {
			case <-ctx.Done():
				return
			case revision = <-p.applied: // newer
			case <-time.After(retryDelay):
			}
		}
	}
}

// sweepConnections deletes stale connections from the kernel's table. That table may be
// long, so it has its own goroutine and pauses between sweeps.
func (p *Proxy) sweepConnections(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.sweeps:
		}

		if !sleep(ctx, sweepPause) {
			return
		}

		p.mu.Lock()
		stale := p.stale
		p.stale = nil
		p.mu.Unlock()

		n, err := p.kernel.sweep(staleFlows(stale))
		if err != nil {
			p.log.Warn("stale connections not removed", "error", err)
		}

		if n > 0 {
			p.log.Debug("removed stale connections", "count", n)
		}

		if !sleep(ctx, sweepPause) {
			return
		}
	}
}

// sleep reports whether d has passed before ctx ended.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

func (p *Proxy) watchTable(ctx context.Context, changed chan struct{}) {
	for ctx.Err() == nil {
		err := p.watch(ctx, func() { notify(changed) })
		if ctx.Err() != nil {
			return
		}

		p.log.Warn("watching the firewall rules failed; retrying", "error", err)
		sleep(ctx, retryDelay)
	}
}
