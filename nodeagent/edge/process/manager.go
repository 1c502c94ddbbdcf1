//go:build linux

package process

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/egress"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// checkInterval is the time between two checks of the edge, and between retries.
const checkInterval = time.Second

// Config configures the edge of a node.
type Config struct {
	Node     string
	Client   *client.Client
	DataDir  string   // for key pairs, trust and large bodies
	LogDir   string   // with the logs of pods
	RunDir   string   // for the control sockets
	Command  []string // name and arguments with which this program calls Main; one more is appended
	Settings Settings
	// Nodes are the saved nodes of the cluster, for the time until SetNodes.
	Nodes []*api.Node
	// ReportPending gets the UIDs of removed pods that have yet to answer requests of the edge, which delays their stop
	// signal. It is called after each update of the edge, before the node acknowledges it. May be nil.
	ReportPending func(uids []string)
	// Cluster returns the addresses to which no url of a rule may lead. If it is nil, every url is refused.
	Cluster func() egress.Cluster
	// StatusChanged is called when FillStatus has something new. May be nil.
	StatusChanged func()
	Log           hclog.Logger
}

// Manager keeps the edge of a node running and up to date. The edge is the reverse proxy for routes, and runs in
// processes of its own. Manager is a mirror.ServiceSink.
//
// Two loops work on the inputs, which are what the agent knows of the cluster. updateKeys fetches the key pairs of
// routes and their trust: the users and certificate authorities that they name. updateEdge sends the inputs to the
// edge, and publishes a result. After a start, the inputs come from disk until a server has answered. Two more
// loops fetch the key pairs of domains, and save them.
//
// A stopping pod waits until the nodes have acknowledged the revision of the endpoints that removes it. HoldBack delays
// that acknowledgement until a result confirms that the edge has the revision, too.
type Manager struct {
	cfg            Config
	keys           secretFile[*keyPair]
	trust          secretFile[*trust]
	domains        *domainStore
	group          *group // the processes of the edge
	wake, wakeKeys wait.Signal
	wanted         *selection  // the part of the inputs that the edge must serve
	clusterAt      time.Time   // of the last call of cfg.Cluster
	askAgain       *time.Timer // wakes updateEdge early while requests are pending; nil until needed

	mu      sync.Mutex
	in      inputs
	result  result
	counted *instance     // that TakeTraffic has asked last
	updated chan struct{} // closed and replaced with each result
}

// result is the outcome of an update of the edge.
type result struct {
	served   objects   // only routes and their secrets
	revision int64     // no request goes to a pod that was removed up to this revision
	isWanted bool      // the node must serve routes
	instance *instance // that accepts connections; nil if there is none
	failure  string    // for the status of the node
	err      error

	all          []*instance // also those that drain
	isOverloaded bool        // for the status of the node

	domainSequence int64 // of the domains that instance serves
}

// repeat calls f now and after each notification, until ctx ends. If f fails or is not idle, it is also called again
// after checkInterval. Of several errors in a row, only the first is passed to failed.
func repeat(ctx context.Context, wake wait.Signal, f func(context.Context) (isIdle bool, _ error), failed func(error)) {
	hasFailed := false

	for {
		isIdle, err := f(ctx)
		if ctx.Err() != nil {
			return
		}

		if err != nil && !hasFailed {
			failed(err)
		}

		hasFailed = err != nil

		var check <-chan time.Time
		if hasFailed || !isIdle {
			check = time.After(checkInterval)
		}

		select {
		case <-ctx.Done():
			return
		case <-wake:
		case <-check:
		}
	}
}

// New returns a Manager with the saved key pairs.
func New(cfg Config) *Manager {
	if cfg.StatusChanged == nil {
		cfg.StatusChanged = func() {}
	}

	if cfg.ReportPending == nil {
		cfg.ReportPending = func([]string) {}
	}

	m := &Manager{
		cfg:      cfg,
		keys:     cfg.keyFile(),
		trust:    cfg.trustFile(),
		wanted:   newSelection(),
		in:       inputs{changed: newChanges()},
		wake:     wait.NewSignal(),
		wakeKeys: wait.NewSignal(),
		updated:  make(chan struct{}),
	}
	m.group = &group{cfg: cfg, changed: m.wake.Notify, timeout: func() time.Duration { return answerTimeout }}

	domains, err := loadDomains(cfg.domainDir())
	m.domains = newDomainStore(domains, m.wake.Notify)

	if err := errors.Join(err, m.keys.load(), m.trust.load()); err != nil {
		cfg.Log.Warn("saved certificates not read; waiting for a server", "error", err)
	}

	m.in.ProbeAddresses = listProbeAddresses(cfg.Nodes, cfg.Node)
	m.in.KeyPairs = m.keys.saved
	m.in.Trust = m.trust.saved

	// The key file exists only on a node that served routes. Such a node keeps serving them until a server answers.
	m.in.wasEdge = m.keys.saved != nil

	return m
}

// Run manages the edge until ctx ends. The edge keeps running after that.
func (m *Manager) Run(ctx context.Context) error {
	if err := os.MkdirAll(m.cfg.RunDir, 0o700); err != nil {
		return fmt.Errorf("create the run directory of the edge: %w", err)
	}

	pipe, err := m.cfg.createLogPipe()
	if err != nil {
		return err
	}

	m.group.adopt(ctx)
	defer m.group.release()

	var wg sync.WaitGroup
	defer wg.Wait()

	wg.Go(func() { m.copyAccessLog(ctx, pipe) })
	wg.Go(func() {
		repeat(ctx, m.wakeKeys, m.updateKeys, func(err error) {
			m.cfg.Log.Warn("certificates not updated; retrying", "error", err)
		})
	})
	wg.Go(func() {
		repeat(ctx, m.domains.wakeFetch, m.fetchDomainKeys, func(err error) {
			m.cfg.Log.Warn("certificates not updated; retrying", "error", err)
		})
	})
	wg.Go(func() {
		repeat(ctx, m.domains.wakeSave, m.saveDomains, func(err error) {
			m.cfg.Log.Warn("domains not saved; retrying", "error", err)
		})
	})

	repeat(ctx, m.wake, m.updateEdge, func(err error) {
		m.cfg.Log.Error("routes not served; retrying", "error", err)
	})

	return ctx.Err()
}

// updateKeys fetches and saves the key pairs and the trust that the edge needs, and removes all others. It has its
// own goroutine, so that a slow server or disk does not delay changes of endpoints. It is idle when all
// of them are current.
func (m *Manager) updateKeys(ctx context.Context) (isIdle bool, _ error) {
	m.mu.Lock()
	in := m.in
	m.mu.Unlock()

	// The lookup of the cluster's own addresses can be slow too, so it shares this loop.
	m.updateCluster(ctx, in)

	// Only the answer of a server may remove saved keys: without one, they could not be fetched again.
	if in.node == nil || !in.hasNetwork || !in.hasRoutes {
		return false, nil
	}

	routes := in.routesToServe()
	errs := map[string]error{}
	pairs := m.keys.fetchChanged(ctx, m.cfg.Client, routes, in.KeyPairs, errs)
	trusted := m.trust.fetchChanged(ctx, m.cfg.Client, routes, in.Trust, errs)
	err := errors.Join(m.keys.save(pairs), m.trust.save(trusted))

	// The first fetch is passed on even if nothing has changed, because inputs.isFromDisk waits for hasKeys. Errors are
	// passed on so that WaitForRoute can report them.
	if !in.hasKeys || len(errs) > 0 || !maps.Equal(pairs, in.KeyPairs) || !maps.Equal(trusted, in.Trust) {
		m.change(func(in *inputs) {
			in.KeyPairs = pairs
			in.Trust = trusted
			in.changed.isAll = true
			in.keyErrors = errs
			in.hasKeys = true
		})
	}

	isIdle = areCurrent(routes, pairs) && areCurrent(routes, trusted)

	return isIdle, errors.Join(slices.AppendSeq([]error{err}, maps.Values(errs))...)
}

// updateEdge starts, updates or stops the edge. It is idle if no process runs or should run.
//
// While the inputs are from disk, an edge that outlived the previous agent may have newer routes and endpoints. So such
// inputs may start an edge, but never stop one, and confirm no revision while one runs.
func (m *Manager) updateEdge(ctx context.Context) (isIdle bool, _ error) {
	m.mu.Lock()
	m.updateWanted()
	revision := m.in.revision
	isFromDisk := m.in.isFromDisk()
	hasServices := m.in.Services != nil
	m.mu.Unlock()

	m.wanted.domains = m.domains.takeChanges(m.wanted.domains)

	outcome := result{isWanted: len(m.wanted.Routes) > 0}
	switch {
	// Routes can arrive before the first list of services. Until then, they would have no pods to send requests to.
	case outcome.isWanted && hasServices:
		outcome.instance, outcome.err = m.group.serve(ctx, m.wanted, isFromDisk)
		outcome.failure = m.group.describeFailure(outcome.err)
		outcome.all = slices.Clone(m.group.instances)
		outcome.isOverloaded = m.group.isOverloaded()
	case !isFromDisk:
		m.group.stop()
	}

	if ctx.Err() != nil {
		return false, ctx.Err()
	}

	// A revision that stays 0 confirms nothing, so HoldBack keeps waiting. An error does not hold the revision back,
	// because a process that missed the update was killed or drains.
	if !isFromDisk || len(m.group.instances) == 0 {
		outcome.revision = revision
	}

	if !isFromDisk && outcome.err == nil {
		outcome.served = objects{Routes: m.wanted.Routes, KeyPairs: m.wanted.KeyPairs, Trust: m.wanted.Trust}
	}

	if outcome.instance != nil {
		outcome.domainSequence = outcome.instance.domainSequence
	}

	m.reportPending()
	m.publish(outcome)

	isIdle = !outcome.isWanted && !isFromDisk && len(m.group.instances) == 0

	return isIdle, outcome.err
}

// updateWanted selects the objects that the edge must serve. The caller holds mu.
func (m *Manager) updateWanted() {
	var all objects
	if len(m.in.routesToServe()) > 0 {
		all = m.in.objects
		all.IsDraining = new(m.in.hasDrain || m.in.isShuttingDown)
	}

	changed := m.in.changed
	m.in.changed = newChanges()

	// The node may have become an edge, or ceased to be one.
	if len(all.Routes) == 0 || len(m.wanted.Routes) == 0 {
		changed.isAll = true
	}

	m.wanted.update(all, changed)
}

// publish stores the result of an update, and wakes the callers of waitUntil.
func (m *Manager) publish(r result) {
	m.mu.Lock()
	isChanged := r.failure != m.result.failure || r.isOverloaded != m.result.isOverloaded
	m.result = r
	close(m.updated)
	m.updated = make(chan struct{})
	m.mu.Unlock()

	if isChanged {
		m.cfg.StatusChanged()
	}
}

// IsListening reports whether an edge accepts connections on the node.
func (m *Manager) IsListening() bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	return m.result.instance != nil
}

// FillStatus sets the problems of the edge in the status of the node.
func (m *Manager) FillStatus(s *api.NodeStatus) {
	m.mu.Lock()
	defer m.mu.Unlock()

	s.EdgeFailure = m.result.failure
	s.EdgeOverloaded = m.result.isOverloaded
}

// waitUntil calls isDone with the lock held, now and after each update, until it returns true.
func (m *Manager) waitUntil(ctx context.Context, isDone func() bool) error {
	for {
		m.mu.Lock()
		done := isDone()
		updated := m.updated
		m.mu.Unlock()

		if done {
			return nil
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-updated:
		}
	}
}

// HoldBack wraps acknowledge, so that the node acknowledges a revision of the endpoints only once the edge has it, too.
// A stopping pod waits for that acknowledgement. The returned function fails if the edge is slow, and the caller then
// retries with its newest revision.
func (m *Manager) HoldBack(acknowledge func(context.Context, int64) error) func(context.Context, int64) error {
	return func(ctx context.Context, revision int64) error {
		ctx, cancel := context.WithTimeout(ctx, answerTimeout)
		defer cancel()

		if err := m.waitUntil(ctx, func() bool { return m.result.revision >= revision }); err != nil {
			return fmt.Errorf("wait for the edge: %w", err)
		}

		return acknowledge(ctx, revision)
	}
}

// WaitForRoute waits until the edge serves this revision of a route, or a later one. If that is
// impossible or ctx ends, it returns the reason.
func (m *Manager) WaitForRoute(ctx context.Context, namespace, name string, revision int64) (p api.EdgeProblem) {
	key := namespace + "/" + name
	_ = m.waitUntil(ctx, func() bool { // after a timeout, p has the reason
		p = m.result.findProblem(key, revision, m.in.keyErrors[key])
		return p.Reason == "" || p.IsLasting()
	})

	return p
}

// findProblem returns why a revision of a route is not served. The problem is empty if it is.
func (r result) findProblem(key string, revision int64, keyErr error) api.EdgeProblem {
	switch route := r.served.Routes[key]; {
	case errors.As(r.err, new(portError)):
		return api.EdgeProblem{Reason: api.ReasonEdgePortUnavailable, Message: r.err.Error()}
	case r.err != nil:
		return api.EdgeProblem{
			Reason:  api.ReasonEdgeUnreachable,
			Message: r.err.Error() + "; see the log of the node: clusterd logs node/<name>",
		}
	case route == nil || route.Meta.Revision < revision:
		return api.EdgeProblem{
			Reason:  api.ReasonEdgeOutdated,
			Message: "the edge has not received the last change of the route yet",
		}
	case route.Meta.Unknown != nil:
		return api.EdgeProblem{Reason: api.ReasonUnknownField, Message: route.Meta.Unknown.Error()}
	case r.served.KeyPairs[key].isCurrent(route) && r.served.Trust[key].isCurrent(route):
		return api.EdgeProblem{}
	case keyErr != nil:
		return api.EdgeProblem{Reason: api.ReasonEdgeOutdated, Message: keyErr.Error()}
	}

	return api.EdgeProblem{
		Reason:  api.ReasonEdgeOutdated,
		Message: "the edge has not received the certificates or users yet",
	}
}

// Stop stops the edge of a node whose agent does not run.
func Stop(cfg Config) {
	instances := findInstances(cfg.RunDir)
	for _, p := range instances {
		p.terminate()
	}

	// Processes of earlier versions may still drain. They must not each add to the time of a shutdown.
	deadline := time.Now().Add(removeTimeout)
	for _, p := range instances {
		p.WaitForExit(time.Until(deadline))
		p.remove()
	}
}

// Remove is like Stop, and also deletes the key pairs, the trust, the domains and the root directory.
func Remove(cfg Config) error {
	Stop(cfg)

	return errors.Join(
		statefile.Remove(cfg.keyFile().journal.Path),
		statefile.Remove(cfg.trustFile().journal.Path),
		os.RemoveAll(cfg.domainDir()),
		os.RemoveAll(cfg.rootDir()),
	)
}
