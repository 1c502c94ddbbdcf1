// Package workload has what the controllers of apps and jobs share: the observed state that they
// plan from, evictions, the versions of configs and secrets, and descriptions of pods.
//
// Invariants: all functions except NewState are pure; no function changes the
// objects that it gets, because snapshots share them.
package workload

import (
	"maps"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/gate"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// State is the observed state from which the next step of an app or a job is planned.
type State struct {
	Pods    []*api.Pod             // of the app or job
	Nodes   map[string]*api.Node   // by name
	Volumes map[string]*api.Volume // of the namespace, by name
	Policy  api.PodPolicy          // that new pods get from the namespace
	// Namespace is the status of the namespace, which says whether it is paused.
	Namespace api.NamespaceStatus
	// Resolve returns the versions of the configs and secrets that pods with a template use. If
	// it is nil, there are none.
	Resolve func(api.PodTemplate) api.ResolvedContents
	// FindUsedKeys is ListUsedKeys of api.ContentSource. If it is nil, keys have no versions of their own.
	FindUsedKeys func(t api.PodTemplate, contents map[string]string) map[string]string
	// FindSecretVersion is FindCurrentVersion of api.ContentSource. It may be nil.
	FindSecretVersion func(api.ContentUse) string
	// IsHealthyElsewhere reports whether another app runs with a version of a config, and so with a
	// value that the earlier version lacks. If it is nil, there is none.
	IsHealthyElsewhere func(of, version, earlier string) bool
	// ListServed returns the pods on a node that belong to no per_node app. If it is nil, there are none.
	ListServed func(node string) []*api.Pod
	// HasAttachment reports whether a node may have a volume of a driver. If it is nil, none has.
	HasAttachment func(node, driver string) bool
	// RefreshedCopy is a volume whose new data a job has yet to run on, or nil.
	RefreshedCopy *api.Volume
	// Scaled is the number of replicas that the autoscaler has calculated, or 0.
	Scaled int
	// Demand has the requests of an app that scales by them, or nil if they are unknown.
	Demand *Demand
	// Metric is the last reading of scale.metric, or nil if this leader has none.
	Metric *Metric
	// IsUnrouted is true for an app that scales by requests, although no route leads to it.
	IsUnrouted bool
	// IsRouted is true if a route leads to an app. Gate has what the edges have reported about its rollout then.
	IsRouted bool
	Gate     gate.Results
	// Refused has the objects that the API refused when the previous plan was applied.
	Refused batch.Refusals
	// IsScaleRefused is true if the API has refused a rollback with the declared number of pods.
	IsScaleRefused bool
	// MaxSurge is the surge for which nodes and quota had room when the previous plan was applied, or 0 for any.
	MaxSurge int
	// RoomFreedAt is when the last stopping pod of the app has ended, or zero if that is not known.
	RoomFreedAt time.Time
	// PassiveSince is when the cluster was restored from a snapshot, until a user activates it. Otherwise it is zero.
	PassiveSince time.Time
	// ResumedAt is when this server began to lead, its last stall has ended, or its clock was last set.
	ResumedAt time.Time
	Doubt     clock.Doubt
	Now       time.Time
}

// Demand is what all edges, the ingress proxies on the nodes, have reported about the requests of an app.
type Demand struct {
	At          time.Time // when they were asked
	UsedAt      time.Time // when a request was last open; zero if no edge serves the app
	Average     float64   // number of open requests
	HasPods     bool      // an edge would send the next request to a pod
	Unreachable []string  // nodes whose requests are missing
}

// Metric is one reading of the gauge by which an app scales.
type Metric struct {
	ID        string // see api.ScaleMetric.ID
	At        time.Time
	Value     float64
	Problem   string    // why there is no value
	ZeroSince time.Time // since when all readings were 0; zero unless this one is
	// ByRevision has why no pod of a revision has given a value, or "" if one has.
	ByRevision map[string]string
	// IsSourceChanging is true if another app serves the gauge, and is rolling out.
	IsSourceChanging bool
}

// IsKnown reports whether there is a reading, and it has a value.
func (m *Metric) IsKnown() bool { return m != nil && m.Problem == "" }

// HasWork reports whether the value is known, and above 0.
func (m *Metric) HasWork() bool { return m.IsKnown() && m.Value > 0 }

// IsIdleFor reports whether the value is known to have been 0 for a time.
func (m *Metric) IsIdleFor(d time.Duration) bool {
	return m.IsKnown() && m.Value == 0 && m.At.Sub(m.ZeroSince) >= d
}

// catchUpTime is how long agents may need to report the statuses that have changed while no leader ran.
const catchUpTime = 15 * time.Second

// CatchUpLeft returns how long the statuses of pods may still be outdated, because the control plane was away
// after a time. It is 0 if they are current.
func (s State) CatchUpLeft(after time.Time) time.Duration {
	if !s.ResumedAt.After(after) {
		return 0
	}

	return max(0, catchUpTime-s.Now.Sub(s.ResumedAt))
}

// Age returns the age of a record, for a wait or a deadline that must neither end at once nor never. A record in the
// future was written before the clock was last set, so it is at least as old as ResumedAt.
func (s State) Age(record time.Time) time.Duration {
	if clock.IsFuture(record, s.Now) {
		record = s.ResumedAt
	}

	return s.Now.Sub(record)
}

// NewState returns the state of the workload of a request.
func NewState(r *reconcile.Request, pods []*api.Pod, now time.Time) State {
	s := ReadState(r.Snapshot, r.Ref.Namespace, pods, now)
	s.ResumedAt = now.Add(-time.Since(r.ResumedAt())) // by the monotonic clock, in case the time was set since
	s.Doubt = r.Doubt()

	return s
}

// ReadState returns what a snapshot has of the state of a workload.
func ReadState(snap *reconcile.Snapshot, namespace string, pods []*api.Pod, now time.Time) State {
	volumes := map[string]*api.Volume{}
	for _, v := range reconcile.List(snap, api.Volumes, namespace) {
		volumes[v.Meta.Name] = v
	}

	contents := NewContentSource(snap, namespace)

	return State{
		Pods:         pods,
		Nodes:        snap.Nodes(),
		Volumes:      volumes,
		Policy:       ReadPolicy(snap, namespace),
		Resolve:      contents.Resolve,
		FindUsedKeys: contents.ListUsedKeys,
		Refused:      batch.Refusals{},
		Now:          now,

		Namespace:         api.Deref(reconcile.Get(snap, api.Namespaces, "", namespace)).Status,
		PassiveSince:      snap.PassiveSince(),
		FindSecretVersion: contents.FindCurrentVersion,
	}
}

// ReadPolicy returns the policy that new pods get from their namespace.
func ReadPolicy(snap *reconcile.Snapshot, namespace string) api.PodPolicy {
	return api.Deref(api.Deref(reconcile.Get(snap, api.Namespaces, "", namespace)).Effective.Allow).ForPods()
}

// ResolveContents returns the versions of the configs and secrets that pods with the template
// use.
func (s State) ResolveContents(t api.PodTemplate) api.ResolvedContents {
	if s.Resolve == nil {
		return api.ResolvedContents{}
	}

	return s.Resolve(t)
}

// Earlier returns the shorter of two delays after which a plan has to be computed again. Zero and
// negative delays mean never.
func Earlier(a, b time.Duration) time.Duration {
	if b > 0 && (a <= 0 || b < a) {
		return b
	}

	return a
}

// IsCapable reports whether a node has the capabilities and the devices for a pod, even if other pods use those now.
func IsCapable(n *api.Node, needs []api.NodeCapability, devices api.Devices) bool {
	return !n.Status.Lacks.HasAny(needs) && n.Status.Devices.FindShortage(devices) == ""
}

// ListUsedKeys returns the versions of the keys that a template uses, from the versions of its configs and secrets.
func (s State) ListUsedKeys(t api.PodTemplate, contents map[string]string) map[string]string {
	if s.FindUsedKeys == nil {
		return contents
	}

	return s.FindUsedKeys(t, contents)
}

// UsesChangedKey reports whether pods of a template get other values from two versions of a config or secret.
func (s State) UsesChangedKey(t api.PodTemplate, of, version, other string) bool {
	return !maps.Equal(
		s.ListUsedKeys(t, map[string]string{of: version}),
		s.ListUsedKeys(t, map[string]string{of: other}),
	)
}
