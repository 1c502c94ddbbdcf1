//go:build linux

package edge

import (
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/cloudmetadata"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

// backendKey identifies a backend. Rules with the same key share its connections.
type backendKey struct {
	service objectName
	port    string // as in the rule, so it may be empty
	outside string // host:port of a url; the service then has only a namespace
	tls     targetTLS
}

// backend is one port of a service. Each update of the edge compiles a new routing table, but backends and their
// connections are kept.
type backend struct {
	backendKey
	source serviceState

	mu   sync.RWMutex               // makes app and pods change together for pick
	app  atomic.Pointer[backendApp] // nil if the service or its port does not exist
	pods upstream.Pool

	rollout atomic.Pointer[api.EndpointsRollout]
	split   atomic.Pointer[split] // nil while the pods have one revision
	scaling scaling
}

// backendApp is the app whose pods a backend has.
type backendApp struct {
	target  api.EndpointsTarget
	clients *netpolicy.List // parsed from target; nil allows all
	ports   []uint16        // that its pods have, or will have after a wake
	since   int64           // version of the table with which the backend has got this app

	isPaused bool
}

// appName returns the name of the backend's app, or "" if it has none. b may be nil.
func (b *backend) appName() string {
	if b == nil {
		return ""
	}

	return api.Deref(b.app.Load()).target.App
}

func (b *backend) appRef() api.Ref { return api.Apps.Ref(b.service.namespace, b.appName()) }

// pick returns a pod like upstream.Pool.Pick, and the app to which it belongs.
func (b *backend) pick(prefer upstream.Preference, failed []*upstream.Pod) (*upstream.Pod, *backendApp) {
	b.mu.RLock()
	defer b.mu.RUnlock()

	return b.pods.Pick(prefer, failed), b.app.Load()
}

// findBackend returns a backend of the current table, or nil. A request that has waited must look its backend up again:
// the one in its old table may no longer be updated, and list addresses that belong to other pods by now.
func (p *Proxy) findBackend(key backendKey) *backend { return p.table.Load().backends[key] }

// openBackend sets how a new backend connects.
func (p *Proxy) openBackend(b *backend) {
	b.pods.Timeouts = p.podTimeouts
	b.pods.Nodes = p.nodes
	b.pods.Gate = p.gate
	b.pods.TLS = b.tls.newConfig()

	if b.outside != "" {
		p.connectOutside(b)
	}
}

// update sets the ready pods, and returns those that it removed. version is that of the table of this update.
// isOnLoopback means that the node itself has a loopback address. Only then may pods have one.
func (b *backend) update(s serviceState, version int64, isOnLoopback bool) []removedPod {
	isSameService := isSameRevision(s.service, b.source.service)
	if isSameService && slices.EqualFunc(s.endpoints, b.source.endpoints, isSameRevision) {
		return nil
	}

	b.source = s

	port, err := api.RouteSettings{Port: b.port}.SelectPort(api.Deref(s.service).Effective)
	if err != nil {
		// The service or its port does not exist. The backend then has no pods, reports no demand and wakes no app.
		removed := b.set(nil, nil, api.EndpointsRollout{})
		b.scaling.update(api.EndpointsSpec{}, 0, false)

		return removed
	}

	settings := s.findSettings()

	// When a service gets another app, its slices change one by one. The pods of the previous app must not be reached
	// with the access rules of the new one.
	isOfPreviousApp := func(e *api.Endpoints) bool { return e.Spec.Target.App != settings.Target.App }
	targets := listReadyTargets(slices.DeleteFunc(slices.Clone(s.endpoints), isOfPreviousApp), port, isOnLoopback)

	// holdPort is the port that the next pod will have, or 0 if requests must not wait for one.
	holdPort := uint16(settings.HoldPorts[port])

	// Change a copy, because requests in progress still read the previous value.
	app := new(api.Deref(b.app.Load()))
	app.ports = listPorts(targets, holdPort)

	// This is read from the status of the service, because older nodes would report a new field of the endpoints as a
	// problem. At a resume, the hold can arrive first.
	app.isPaused = s.service.Status.Reason == api.ReasonPaused && holdPort == 0

	if app.target.App != settings.Target.App {
		app.since = version
	}

	if !reflect.DeepEqual(app.target, settings.Target) { // long lists are too costly to parse for each pod
		app.target = settings.Target
		app.clients = netpolicy.ParseTarget(b.service.namespace, settings.Target)
	}

	// One write can start a hold and remove the last pod. A request in between must be held already.
	if isHoldRequested(settings, holdPort, len(targets) > 0) {
		b.scaling.awaitsPods.Store(true)
	}

	removed := b.set(app, targets, settings.Rollout)
	b.scaling.update(settings, holdPort, len(targets) > 0)

	return removed
}

func (b *backend) set(app *backendApp, targets []upstream.Target, rollout api.EndpointsRollout) []removedPod {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.app.Store(app)
	b.rollout.Store(&rollout)

	removed := b.pods.Set(targets, rollout.Unexposed...)
	b.split.Store(newSplit(b.pods.List(), rollout, b.split.Load()))

	return b.listRemoved(removed)
}

// removedPod is a pod that gets no new requests.
type removedPod struct {
	*upstream.Pod

	from *backend
}

func (b *backend) listRemoved(pods []*upstream.Pod) (removed []removedPod) {
	for _, pod := range pods {
		removed = append(removed, removedPod{pod, b})
	}

	return removed
}

// listPorts returns the ports of the pods, each once. Without pods, it is holdPort if there is one.
func listPorts(targets []upstream.Target, holdPort uint16) (ports []uint16) {
	if len(targets) == 0 && holdPort != 0 {
		return []uint16{holdPort}
	}

	for _, target := range targets {
		if port := target.Address.Port(); !slices.Contains(ports, port) {
			ports = append(ports, port)
		}
	}

	return ports
}

// listReadyTargets returns the pods that have the named port, and accept new requests.
func listReadyTargets(endpoints []*api.Endpoints, port string, isOnLoopback bool) (targets []upstream.Target) {
	for _, slice := range endpoints {
		for _, e := range slice.Spec.Addresses {
			ip, err := netip.ParseAddr(e.IP)
			if err != nil || !canBePod(ip, isOnLoopback) || e.Ports[port] == 0 || e.Draining {
				continue
			}

			targets = append(targets, upstream.Target{
				Name:     e.Pod,
				UID:      e.UID,
				Revision: e.Revision,
				Node:     e.Node,
				Address:  netip.AddrPortFrom(ip, uint16(e.Ports[port])),
			})
		}
	}

	return targets
}

// canBePod reports whether a pod can have an address. The servers check that too, but with a wrong one the edge
// would publish the services of its own machine, or its credentials in the cloud.
func canBePod(address netip.Addr, isOnLoopback bool) bool {
	if address.IsLoopback() {
		return isOnLoopback
	}

	return address.Is4() && address.IsGlobalUnicast() && !cloudmetadata.Contains(address)
}

// ListPending returns the sorted UIDs of the pods that get no new requests, but have not answered all earlier ones.
// Their stop signal would close the listen queue in which those may wait, and many programs cut their streams at it.
func (p *Proxy) ListPending() (uids []string) {
	p.updateMu.Lock()
	defer p.updateMu.Unlock()

	p.addRemoved(nil) // only forgets the pods that have answered meanwhile

	for _, pod := range p.removed {
		uids = append(uids, pod.UID)
	}

	slices.Sort(uids)

	return slices.Compact(uids)
}

// addRemoved remembers pods that get no new requests, and forgets those without pending ones. The caller holds
// updateMu.
func (p *Proxy) addRemoved(pods []removedPod) {
	p.removed = slices.DeleteFunc(append(p.removed, pods...), func(pod removedPod) bool {
		// Where the old pod stops first, one endless event stream would make all new visitors wait until they fail.
		isInTheWay := pod.from.scaling.waitlist.HasWaited(p.holdTimeout / 2)

		return !pod.HasPending() && (!pod.IsAnswering() || isInTheWay)
	})
}
