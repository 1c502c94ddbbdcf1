package placement

import (
	"cmp"
	"maps"
	"reflect"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/scenario"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// pool is a node pool.
type pool struct {
	*api.NodePool
	sample *State // has only one new node of the pool
}

// SetPool adds, updates or removes a pool. It returns the changes for which pending pods may have waited.
func (s *State) SetPool(previous, current *api.NodePool) Changes {
	if current == nil {
		delete(s.pools, previous.Meta.Name)
		return NodeChanged
	}

	if previous != nil && reflect.DeepEqual(scenario.SelectOfPool(previous), scenario.SelectOfPool(current)) {
		return 0
	}

	p := &pool{NodePool: current, sample: NewStateWithoutVolumes()}
	p.sample.SetNode(p.newNode("new node"))
	s.pools[current.Meta.Name] = p

	return NodeChanged
}

func (s *State) setPools(pools []*api.NodePool) {
	for _, p := range pools {
		s.SetPool(nil, p)
	}
}

// newNode returns a node as the pool's next machine would have it.
func (p *pool) newNode(name string) *api.Node {
	n := api.Node{Meta: api.Meta{Name: name}, Status: api.Deref(p.Status.Template)}
	n.Status.Health.Verdict = api.VerdictReady

	return api.AsNodeOf(p.NodePool, n)
}

// countPerNode returns how many pods with a request fit a new node of a pool, whatever runs elsewhere.
func (s *State) countPerNode(p *pool, r *request) (count int) {
	sample := *p.sample
	sample.volumes = s.volumes

	// A pod that must run beside another one gains nothing from an empty node.
	isBesideOther := func(t affinityTerm) bool { return t.domain == api.DomainNode && t.app != r.app }

	isTied := r.target != "" || s.findDataNode(r) != "" || slices.ContainsFunc(r.affinity, isBesideOther)
	if isTied || !poolFilter.fits(&query{State: &sample, request: r}, 0) {
		return 0
	}

	// Only its first machine shows what the pool offers. Until then, labels and taints decide.
	if p.Status.Template == nil {
		if !r.needsKnownPool && sample.fitsNode(&request{require: r.require, tolerate: r.tolerate}, 0) {
			return defaultPods
		}

		return 0
	}

	alone := *r
	alone.affinity = nil

	if !sample.fitsNode(&alone, 0) {
		return 0
	}

	if r.onePer != "" || len(r.ports) > 0 {
		return 1
	}

	// The size of a node is its own report, so it must not decide how long this takes.
	for free := sample.loads[0].free; free.covers(&r.resources) && count < 2*defaultPods; count++ {
		free.add(-1, &r.resources)
	}

	return count
}

// findGrowingPool returns the first pool that can add nodes for a number of pods with a request, or "".
func (s *State) findGrowingPool(r *request, pods int) string {
	if len(s.pools) == 0 {
		return ""
	}

	for _, name := range slices.Sorted(maps.Keys(s.pools)) {
		if p := s.pools[name]; (p.Spec.MaxNodes-p.Status.Ready)*s.countPerNode(p, r) >= pods {
			return name
		}
	}

	return ""
}

const poolRefusal = "in a node pool, which gets local data only with placement.require.pool"

// poolFilter keeps new local data off the nodes of pools, because a cloud ends their machines without asking.
var poolFilter = filter{
	waitsFor: NodeChanged,
	fits: func(q *query, i int) bool {
		if q.nodes[i].pool == "" || q.acceptsPool {
			return true
		}

		createsData := q.isPlannedWithData || (q.writesHost && q.hostNode == "")

		return !createsData && q.sumNewVolumes() == 0
	},
	describe: func(_ *query, refused []int) []cause {
		return []cause{newCause(len(refused), "%s %s", plural(len(refused), "is", "are"), poolRefusal)}
	},
}

// createsLocalData reports whether poolFilter will apply to the pods of a workload. A volume that the same apply
// declares does not count, because it may have a driver.
func (s *State) createsLocalData(w Workload) bool {
	if len(s.pools) == 0 {
		return false
	}

	isNew := map[string]bool{}
	for _, name := range w.template.VolumeNames(w.pods) {
		isNew[name] = true
	}

	for _, name := range w.template.VolumeNames(0) {
		delete(isNew, name) // the app creates only those of its ordinals
	}

	for _, v := range w.Volumes {
		node := cmp.Or(v.Status.Node, v.Effective.Node)
		if i, isKnown := s.index[node]; isKnown && s.nodes[i].pool != "" {
			return false // its pod may stay there, and a forecast does not tell pods apart
		}

		isNew[v.Meta.Name] = node == "" && v.Effective.Driver == nil
	}

	isTiedToHost := w.template.WritesHost() != "" && !w.isPerNode &&
		(w.isStateful || api.Deref(w.template.Placement).Spread == "")

	return (isTiedToHost && !w.hasHostData) || slices.Contains(slices.Collect(maps.Values(isNew)), true)
}

// checkPoolForMove is poolFilter for volumes that move with the pods of some classes. It returns the refusal, or "".
func (n *node) checkPoolForMove(volumes []*api.Volume, classes []*class) string {
	isDeclared := slices.ContainsFunc(volumes, func(v *api.Volume) bool { return v.Effective.Node == n.name })
	isAccepted := slices.ContainsFunc(classes, func(c *class) bool { return c.request.acceptsPool })

	if n.pool == "" || isDeclared || isAccepted {
		return ""
	}

	return "is " + poolRefusal
}
