package placement

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Changes is a set of changes of the cluster after which a pending pod may fit a node. The pod is not
// scheduled again before one of them has happened.
type Changes uint8

const (
	RoomFreed   Changes = 1 << iota // on a node
	PodsChanged                     // pods of some app started or ended
	NodeChanged                     // a node was added, or its labels, taints or capabilities have changed
	RetryDue                        // the API refused the node of the pod some time ago
	VictimBound                     // a pod of a lower priority that was only planned is bound, and can be preempted

	anyChange = RoomFreed | PodsChanged | NodeChanged
)

// request is what a pod requires of its node. Pods with equal keys have equal requests, so everything that
// filters and scores depend on is part of the key.
type request struct {
	resources
	key      string
	app      string // key of the pods of the same app or job: namespace/app
	revision string // key of the pods of the same revision: namespace/app@revision
	priority int
	target   string // the only node that is allowed, or ""
	lastNode string // that had the images when the app fell asleep, or ""
	hostNode string // that has the host directories of earlier pods, or ""

	isMember   bool // of a stateful app
	writesData bool
	hostDirs   []string // writable ones as namespace/path, if the pod should join their other writers

	writesHost  bool // the pod will be tied to its node by a host directory
	acceptsPool bool // its data may be on a node of a pool

	// Only forecasts set these.
	isPlannedWithData bool // see createsLocalData
	needsKnownPool    bool // a pool without a template does not count

	needs      []api.NodeCapability
	references []string // of the images; the revision stands for them in key

	require, prefer        map[string]string
	tolerate               []string
	spread                 string // label, as declared; see chooseSpread
	maxSkew                int32  // 0 if spread is only a preference
	onePer                 string // label
	affinity, antiAffinity []affinityTerm

	namespace string
	mounts    []api.VolumeUse // named namespace/name
	ports     []api.Port      // of the node
}

// affinityTerm refers to the pods of another app in the same domain.
type affinityTerm struct{ app, domain string }

// key returns the key of the pods of an app that have this anti-affinity term.
func (t affinityTerm) key(app string) string { return app + "!" + t.app + "!" + t.domain }

// portKey returns the key of the pods that use a port of their node. Other keys contain no space.
func portKey(p api.Port) string { return "port " + string(p) }

// jobPrefix distinguishes jobs from apps with the same name.
const jobPrefix = "job/"

// OwnerOf returns the name of the app or job of a pod, as in namespace/app and namespace/job/name.
func OwnerOf(pod *api.Pod) string {
	owner := cmp.Or(pod.Spec.App, "pod/"+pod.Meta.Name)
	if pod.Spec.Job != "" {
		owner = jobPrefix + pod.Spec.Job
	}

	return pod.Meta.Namespace + "/" + owner
}

func revisionKey(owner, revision string) string { return owner + "@" + revision }

func newRequest(pod *api.Pod) *request {
	r := newTemplateRequest(pod.Meta.Namespace, OwnerOf(pod), pod.Spec.Revision, &pod.Spec.PodTemplate)
	r.setNeeds(pod.Spec.Needs())

	r.target = pod.Spec.Target
	if r.target != "" {
		r.key += " on " + r.target
	}

	r.hostNode = pod.Spec.HostNode
	if r.hostNode != "" {
		r.key += " data on " + r.hostNode
	}

	r.isMember = pod.Spec.Ordinal != nil
	if r.isMember {
		r.key += " member"
	}

	// A renamed app, or one that shares a host directory, should find the data that is there. Members of a stateful app
	// with several of them (HasPeers), per_node pods (target) and pods with a spread belong on different nodes.
	if r.writesData && !pod.Spec.HasPeers && r.target == "" && r.spread == "" {
		pod.Spec.EachMount(func(_, _ string, m api.Mount) {
			if m.Host != "" && !api.Deref(m.ReadOnly) {
				r.hostDirs = append(r.hostDirs, r.namespace+m.Host)
				r.key += " writes " + m.Host
			}
		})
	}

	r.writesHost = len(r.hostDirs) > 0 || (r.isMember && pod.Spec.WritesHost() != "")

	r.lastNode = api.Deref(pod.Spec.Wake).Node
	if r.lastNode != "" {
		r.key += " last on " + r.lastNode
	}

	return r
}

func newTemplateRequest(namespace, owner, revision string, t *api.PodTemplate) *request {
	r := &request{
		resources:  requestOf(t),
		app:        owner,
		revision:   revisionKey(owner, revision),
		priority:   api.DefaultPriority,
		namespace:  namespace,
		references: slices.Sorted(maps.Values(t.Images())),
		mounts:     listMounts(namespace, t),
		ports:      t.NodePorts(),
		writesData: t.WritesData(),
	}
	r.key = fmt.Sprint(r.revision, r.resources, r.mounts, r.ports)

	at := t.Placement
	if at == nil {
		return r
	}

	r.require = at.Require
	r.acceptsPool = at.Require[api.PoolLabel] != "" && !strings.HasPrefix(at.Require[api.PoolLabel], "!")
	r.prefer = at.Prefer
	r.tolerate = at.Tolerate
	r.spread = at.Spread
	r.maxSkew = int32(api.Deref(at.MaxSkew))
	r.onePer = at.OnePer
	r.affinity = newTerms(namespace, at.Affinity)
	r.antiAffinity = newTerms(namespace, at.AntiAffinity)

	if at.Priority != nil {
		r.priority = *at.Priority
	}

	placement, err := json.Marshal(at)
	if err != nil {
		panic(err) // a Placement has only strings and numbers
	}

	r.key += string(placement)

	return r
}

// newTerms returns the terms for apps of the same namespace, in order.
func newTerms(namespace string, domains map[string]string) (terms []affinityTerm) {
	for _, app := range slices.Sorted(maps.Keys(domains)) {
		terms = append(terms, affinityTerm{app: namespace + "/" + app, domain: domains[app]})
	}

	return terms
}

// isAllowed reports whether the pod may run on the node with this name.
func (r *request) isAllowed(node string) bool { return r.target == "" || r.target == node }

// awaitedPods returns the keys of pods whose start may let the request fit: pods that it has an affinity for,
// and pods of its own revision that fill the emptiest domain.
func (r *request) awaitedPods() (keys []string) {
	for _, term := range r.affinity {
		keys = append(keys, term.app)
	}

	if r.maxSkew > 0 {
		keys = append(keys, r.revision)
	}

	return keys
}

// describeOwner returns the owner of pods for a message, such as "app web" or "job nightly".
func describeOwner(key string) string {
	_, owner, _ := strings.Cut(key, "/")
	if kind, name, ok := strings.Cut(owner, "/"); ok {
		return kind + " " + name
	}

	return "app " + owner
}
