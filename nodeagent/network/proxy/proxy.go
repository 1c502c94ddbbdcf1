//go:build linux

// Package proxy distributes connections to a service's virtual IP, external address or node
// port to the service's pods. The kernel does the work: the proxy keeps an nftables table for
// each version of IP up to date with the services and their endpoints (see table.go).
//
// Services are elements of maps, and the same few rules serve all of them. With rules for each service, as in
// kube-proxy with iptables, updates become slow.
//
// Invariants:
//   - Every change is one transaction per table, and a connection gets a pod from the rules before or after it.
//   - The cost of a change depends on its size and not on the number of services.
//   - A slot (see below) moves to another pod only if its pod is gone or has too many slots.
//   - A draining pod gets no new connections while another pod can take them.
//   - all_ports translates only the address, so access rules see a connection to the pod itself.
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
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/endpointindex"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
)

// A frontend is an address and port of a service. It has slots, each with the address of a pod, and a new connection
// picks one slot. Reset, Service and Endpoints only record changes. Run then takes these steps (see program):
//  1. It computes a plan for each changed service, which lists the frontends that the service should have.
//  2. It applies the plans to the rules in memory, and sends the result to the kernel.
//  3. It requests a sweep, which deletes the stale conntrack entries of the changed frontends.
//  4. It acknowledges the revision to the servers through Config.Applied. A stopping pod waits for that, so that it
//     gets no new connections after its stop signal (decision 39).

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
//
// Nothing is programmed before the first Reset. After that, the kernel's table is in one of three states:
//   - Inherited (inheritedActive): it has the rules of the previous agent. They stay until a server has sent the
//     services, a service changes, or another program damages them.
//   - Outdated (neither flag): the next call of program replaces the whole table, which makes it current.
//   - Current (ready): program sends only differences. An error, new settings or damage make the table outdated.
type Proxy struct {
	cfg    Config
	log    hclog.Logger
	kernel kernel
	watch  func(ctx context.Context, changed func()) error // calls changed when others change rules
	close  func()

	mu        sync.Mutex
	services  map[api.Ref]*api.Service
	endpoints endpointindex.Index[api.Ref] // by service
	dirty     map[api.Ref]bool             // services that have changed
	allDirty  bool
	failure   error // of the last attempt to program the services
	known     bool  // Reset was called
	revision  int64 // up to which all changes of endpoints are known; 0: they were read from disk
	mustAck   bool  // a bookmark has completed the revision, so it must be passed to Applied

	sweepQueue frontendSet // frontends for the next sweep
	rules      Ruleset     // changed only by the goroutine of Run, which reads them without the lock

	owner map[Frontend]api.Ref // like rules

	settings       settings
	hasNewSettings bool // the tables must be replaced

	wake    wait.Signal
	applied chan int64
	sweeps  wait.Signal

	// The following fields belong to the goroutine of Run.
	sweepLater      frontendSet // frontends that join sweepQueue once the kernel has their rules
	owned           map[api.Ref][]Frontend
	contested       map[api.Ref]bool // services that need a frontend which another service has
	ready           bool             // the table is current, see above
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

	k, err := openNetfilter(ranges{pods: cfg.Pods, subnet: cfg.Subnet, services: cfg.Services})
	if err != nil {
		return nil, err
	}

	p := newProxy(cfg, k)
	p.watch = k.watch
	p.close = k.close

	if err := p.inheritRules(); err != nil {
		k.close()
		return nil, fmt.Errorf("adopt the rules of services: %w", err)
	}

	return p, nil
}

func newProxy(cfg Config, k kernel) *Proxy {
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}

	return &Proxy{
		cfg:        cfg,
		log:        cfg.Log.Named("proxy"),
		kernel:     k,
		close:      func() {},
		services:   map[api.Ref]*api.Service{},
		endpoints:  endpointindex.Index[api.Ref]{},
		dirty:      map[api.Ref]bool{},
		wake:       wait.NewSignal(),
		applied:    make(chan int64, 1),
		sweeps:     wait.NewSignal(),
		sweepQueue: frontendSet{},
		sweepLater: frontendSet{},
		rules:      Ruleset{},
		owner:      map[Frontend]api.Ref{},
		owned:      map[api.Ref][]Frontend{},
		contested:  map[api.Ref]bool{},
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
			p.endpoints.Put(serviceOf(e), e)
		}
	}

	p.known = true
	p.allDirty = true
	p.revision = revision
	p.mustAck = revision > 0
	p.mu.Unlock()
	p.wake.Notify()
}

// Service takes in a change of a service.
func (p *Proxy) Service(event ServiceEvent) {
	if event.Object == nil { // a bookmark has no object
		return
	}

	p.mu.Lock()

	ref := refOf(event.Object)
	p.services[ref] = event.Object
	if event.Type == api.EventDelete {
		delete(p.services, ref)
	}

	p.dirty[ref] = true
	p.mu.Unlock()
	p.wake.Notify()
}

// Endpoints takes in a change of an endpoint slice.
func (p *Proxy) Endpoints(event EndpointsEvent) {
	p.mu.Lock()

	if slice := event.Object; slice != nil && slice.Spec.Service != "" { // an app without a service needs no rules
		if event.Type == api.EventDelete {
			p.endpoints.Delete(serviceOf(slice), slice.Meta.Name)
		} else {
			p.endpoints.Put(serviceOf(slice), slice)
		}

		p.dirty[serviceOf(slice)] = true
	}

	p.revision = max(p.revision, event.ResumeFrom())

	// Several events can have the same revision. Only a bookmark shows that all of them have arrived.
	p.mustAck = p.mustAck || event.Type == api.EventBookmark
	p.mu.Unlock()
	p.wake.Notify()
}

// refOf returns a reference without the kind.
func refOf(s *api.Service) api.Ref {
	return api.Ref{Namespace: s.Meta.Namespace, Name: s.Meta.Name}
}

func serviceOf(e *api.Endpoints) api.Ref {
	return api.Ref{Namespace: e.Meta.Namespace, Name: e.Spec.Service}
}

const (
	// retryDelay is the time until Applied is called again after an error.
	retryDelay = time.Second
	// sweepPause is how long a sweep waits for packets that are on their way, and the minimum time between two sweeps.
	sweepPause = 100 * time.Millisecond
	// sweepRetryDelay is the time until a failed sweep is repeated.
	sweepRetryDelay = 5 * time.Second
)

// inheritRules reads the rules of the previous agent. If there are none, it must not wait
// for Run to create the first ones: the kernel decides about address translation with the
// first packet of a connection, so a connection that a pod opens before would never be
// masqueraded.
func (p *Proxy) inheritRules() error {
	rules, exists, err := p.kernel.read()
	switch {
	// It is unknown whether there is a table, and creating an empty one below could wipe working rules.
	case err != nil && !exists:
		return err
	case err != nil:
		p.log.Warn("rules of the previous agent not read; clients of sticky services may move to other pods",
			"error", err)
	}

	p.inherited = rules
	p.inheritedActive = exists && err == nil

	if !exists { // masquerades, and refuses connections to services
		return p.kernel.replace(Ruleset{}, settings{})
	}

	return nil
}

// Run programs the services until ctx ends.
func (p *Proxy) Run(ctx context.Context) error {
	loop := nft.RepairLoop{
		Watch:     p.watch,
		IsMissing: p.isTableMissing,
		Check:     p.checkTable,
		Program:   p.programAndReport,
		Wake:      p.wake,
		Log:       p.log,
	}

	var wg sync.WaitGroup
	wg.Go(func() { p.reportApplied(ctx) })
	wg.Go(func() { p.sweepConnections(ctx) })
	wg.Go(func() { loop.Run(ctx) })
	wg.Wait()

	return ctx.Err()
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

// programAndReport programs the services, and sets Failure.
func (p *Proxy) programAndReport() error {
	err := p.program()
	if err != nil {
		p.log.Warn("programming the services failed; retrying", "error", err)
		p.ready = false // the next attempt replaces the whole table
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	p.failure = err

	return err
}

// program updates the kernel to the current services.
func (p *Proxy) program() error {
	work, ok := p.takeWork()
	if !ok {
		return nil
	}

	// applyPlans changes p.rules in memory, so a retry after an error finds no difference. p.sweepLater therefore
	// keeps the frontends to sweep until the kernel has their rules.
	changed := p.applyPlans(work.plans)
	maps.Copy(p.sweepLater, changed.listSweepTargets())

	var err error
	if p.ready {
		err = p.updateTables(changed)
	} else {
		err = p.replaceTables(work.settings)
	}

	if err != nil {
		p.mu.Lock()
		p.mustAck = p.mustAck || work.mustAck // the next success acknowledges the revision
		p.mu.Unlock()

		return err
	}

	// The sweep follows the rules. Otherwise the next packet would create the stale connection again.
	p.requestSweep(p.sweepLater)
	p.sweepLater = frontendSet{}

	if work.mustAck && work.revision > 0 {
		sendNewest(p.applied, work.revision)
	}

	return nil
}

// pendingWork is what has changed since the kernel was last programmed.
type pendingWork struct {
	plans    []servicePlan
	settings settings
	revision int64 // of the endpoints
	mustAck  bool  // the revision must be passed to Applied
}

// takeWork returns the pending changes, and clears them. ok is false while the kernel has the
// newest information: the rules of the previous agent are newer than the services on disk.
func (p *Proxy) takeWork() (work pendingWork, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	// Without a server, a service changes only if a node with its pods falls silent, or is back.
	prefersInherited := p.revision == 0 && p.inheritedActive
	isInheritedCurrent := prefersInherited && len(p.dirty) == 0

	if !p.known || isInheritedCurrent {
		return pendingWork{}, false
	}

	takePlans := p.takePlans
	if prefersInherited {
		takePlans = p.takePlansOverInherited
	}

	work = pendingWork{
		plans:    takePlans(),
		settings: p.settings,
		revision: p.revision,
		mustAck:  p.mustAck,
	}

	if p.hasNewSettings {
		p.ready = false
	}

	p.inheritedActive = false
	p.mustAck = false
	p.hasNewSettings = false

	return work, true
}

func (p *Proxy) replaceTables(s settings) error {
	startedAt := time.Now()

	if err := p.kernel.replace(p.rules, s); err != nil {
		return err
	}

	// The previous contents of the table are unknown, so any frontend may have stale connections.
	p.sweepLater.addAll(p.rules)
	p.sweepLater.addAll(p.inherited) // a service may have been deleted while no agent ran
	p.ready = true
	p.inherited = nil

	took := time.Since(startedAt)
	p.observeDuration(took)
	p.log.Info("services programmed", "frontends", len(p.rules), "took", took)

	return nil
}

func (p *Proxy) updateTables(changed delta) error {
	if len(changed) == 0 {
		return nil
	}

	startedAt := time.Now()

	if err := p.kernel.update(changed); err != nil {
		return err
	}

	p.observeDuration(time.Since(startedAt))

	if p.log.IsDebug() {
		p.log.Debug("services changed", "plan", changed.String())
	}

	return nil
}

// isTableMissing reports whether the table was deleted, which is visible without reading it.
func (p *Proxy) isTableMissing() bool {
	exists, err := p.kernel.exists()
	return err == nil && !exists
}

// checkTable compares the table with the expected rules. If they differ, program replaces it.
func (p *Proxy) checkTable() (isIntact bool) {
	expected := p.rules
	switch {
	case p.inheritedActive:
		expected = p.inherited
	case !p.ready:
		return true // the table is replaced anyway
	}

	isIntact, err := p.kernel.intact(expected)
	if isIntact && err == nil {
		return true
	}

	p.log.Warn("another program changed the rules of services; restoring them",
		"from_disk", p.inheritedActive, "error", err)
	p.ready = false
	p.inheritedActive = false // the services on disk may be outdated, but are better than damaged rules

	return false
}

// requestSweep schedules a sweep of the connections to frontends.
func (p *Proxy) requestSweep(frontends frontendSet) {
	p.mu.Lock()
	defer p.mu.Unlock()

	// Frontends that already wait have a sweep coming, which takes the new ones, too.
	isRequested := len(p.sweepQueue) > 0
	if !isRequested && len(frontends) > 0 {
		p.sweeps.Notify()
	}

	maps.Copy(p.sweepQueue, frontends)
}

func (p *Proxy) copyRules() Ruleset {
	p.mu.Lock()
	defer p.mu.Unlock()

	return maps.Clone(p.rules)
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

		for {
			err := p.cfg.Applied(ctx, revision)
			if err == nil || ctx.Err() != nil {
				break
			}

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

		if err := wait.Sleep(ctx, sweepPause); err != nil {
			return
		}

		p.mu.Lock()
		stale := p.sweepQueue
		p.sweepQueue = frontendSet{}
		p.mu.Unlock()

		pause := sweepPause

		removed, err := p.kernel.sweep(stale, p.copyRules)
		if err != nil {
			p.log.Warn("stale connections not removed; retrying", "error", err)
			p.requestSweep(stale)

			pause = sweepRetryDelay
		}

		if removed > 0 {
			p.log.Debug("removed stale connections", "count", removed)
		}

		if err := wait.Sleep(ctx, pause); err != nil {
			return
		}
	}
}
