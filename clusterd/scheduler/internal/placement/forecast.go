package placement

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A request is what a pod needs of a node. A class stands for pods with equal requests. When chooseNode finds no node
// for a class, it returns -1, and stores why in the message and refusals of the class.

// Workload is an app or a job for which pods would be placed.
type Workload struct {
	Volumes []*api.Volume // those of its pods that exist

	namespace string
	owner     string // as in OwnerOf
	template  api.PodTemplate
	needs     []api.NodeCapability
	pods      int
	isPerNode bool
	// mustKeep is how many ready pods keep running until a new one is ready beside them.
	mustKeep int
	// surges is true if a new pod starts beside the old ones if there is room, and otherwise after one has stopped.
	surges bool
	// mayStopLast is true if even the last ready pod stops if its replacement needs its devices.
	mayStopLast bool

	isStateful  bool
	hasHostData bool // a node has its host directories
}

// NewWorkload returns the workload of an app, or of one run of a job. policy is that of its namespace.
func NewWorkload(o api.Any, policy api.PodPolicy) (w Workload, err error) {
	switch v := o.(type) {
	case *api.App:
		w = Workload{
			namespace: v.Meta.Namespace,
			owner:     v.Meta.Namespace + "/" + v.Meta.Name,
			template:  v.Effective.PodTemplate,
			needs:     v.Effective.Needs(policy),
			pods:      api.Deref(v.Effective.Replicas),
			isPerNode: api.Deref(v.Effective.PerNode),

			isStateful:  v.Effective.Stateful != nil,
			hasHostData: len(v.Status.Rollout.HostNodes) > 0,
		}
		if v.Effective.Scale != nil {
			w.pods = v.Effective.Scale.MinAwake()
		}

		// A canary runs beside all old pods, and a rolling update with surge beside min_available of them. Other
		// updates stop an old pod first, so they need no extra room.
		switch update := api.Deref(v.Effective.Update); {
		case update.Canary != nil:
			w.mustKeep = api.Desired(v)
		case update.Strategy == api.StrategyRolling && !update.Surge.IsNone():
			w.mustKeep = api.MinAvailable(v)
			w.surges = true
			w.mayStopLast = v.Spec.MayStopForDevices()
		}
	case *api.Job:
		w = Workload{
			namespace: v.Meta.Namespace,
			owner:     v.Meta.Namespace + "/" + jobPrefix + v.Meta.Name,
			template:  v.Effective.PodTemplate,
			needs:     v.Effective.Needs(policy),
			pods:      v.Effective.Width(),
		}
	default:
		err = fmt.Errorf("only apps and jobs have pods, got %s", o.Ref())
	}

	return w, err
}

// Owner returns the owner of the workload's pods, as OwnerOf does.
func (w Workload) Owner() string { return w.owner }

// forecastRevision is the revision of pods that exist only in a forecast.
const forecastRevision = "plan"

// Forecast returns how many pods of a workload would get a node. existing has its current pods. With withNodeReasons,
// the result also has for each node why one more pod would not fit there now, or "".
//
// It works in three steps, after which the state is as before:
//  1. Existing pods with an equal request stay, and count as fitting. The others are removed: new pods replace them.
//  2. The missing pods are tried in the room that is then free.
//  3. The removed pods are put back, to check that the rollout has room while old pods still run.
func (s *State) Forecast(w Workload, existing map[string]*api.Pod, withNodeReasons bool) *api.PlanPlacement {
	r := newTemplateRequest(w.namespace, w.owner, forecastRevision, &w.template)
	r.setNeeds(w.needs)
	r.isPlannedWithData = s.createsLocalData(w)
	r.needsKnownPool = !r.acceptsPool // otherwise a new pool would hide the warnings of all apps

	defer s.assumeShared(w, r)() // pins r to the node of its shared volumes until the return

	wanted := w.pods
	if w.isPerNode {
		wanted = len(s.newClass(r).candidates)
		r.onePer = api.DomainNode
	}

	out := &api.PlanPlacement{Wanted: wanted, UnknownDevices: s.describeUnknownDevices(r.devices)}
	if withNodeReasons {
		out.Nodes = s.explainNodes(r)
	}

	q := &query{State: s, request: r}
	if w.isPerNode {
		out.Skipped = joinCauses(describeMissing(q, q.listIncapable()))
	}

	var replaced []*api.Pod
	for uid, pod := range existing {
		current := newTemplateRequest(w.namespace, w.owner, forecastRevision, &pod.Spec.PodTemplate)
		current.setNeeds(w.needs)

		hasSameRequest := pod.Spec.Node != "" && !pod.Meta.IsDeleting() && current.key == r.key

		// mayFit checks that the node still accepts such pods. It ignores free room, which this pod already has.
		if hasSameRequest && q.mayFit(s.indexOf(pod.Spec.Node)) && out.Fits < wanted {
			out.Fits++
			continue
		}

		s.RemovePod(uid)
		replaced = append(replaced, pod)
	}

	c := s.newClass(r)
	out.Fits += s.countFitting(c, wanted-out.Fits) // sets c.message and c.refusals if a pod does not fit

	if out.Fits < wanted {
		if !w.isPerNode {
			out.Pool = s.findGrowingPool(r, wanted-out.Fits)
		}

		out.Message = c.message
		for _, refusal := range c.refusals {
			out.Reasons = append(out.Reasons, api.PlacementReason{Nodes: refusal.Nodes, Reason: refusal.Message})
		}
	}

	for _, pod := range replaced {
		s.SetPod(pod)
	}

	if out.Fits == wanted && w.mustKeep > 0 {
		out.Stalled = s.explainStall(r, existing, w, wanted)
	}

	if out.Fits == wanted && w.surges && out.Stalled == "" {
		out.StopsFirst = wanted > 0 && s.needsHandover(r)
	}

	// A new node has the devices, and room beside the old pods.
	if !w.isPerNode && s.findGrowingPool(r, 1) != "" {
		out.UnknownDevices = ""
		out.Stalled = ""
	}

	return out
}

// explainStall returns why a rollout would get stuck, or "". An old pod may stop only while mustKeep others are ready,
// so mustKeep+1 pods, old or new, must fit at the same time. wanted is the number of pods after the rollout. The
// deferred calls undo all changes to the state.
func (s *State) explainStall(r *request, existing map[string]*api.Pod, w Workload, wanted int) string {
	mustKeep := w.mustKeep

	// The controller stops pods in the order of their names. So the last mustKeep ready ones stay, and the room of all
	// others counts as free.
	lastFirst := slices.SortedFunc(maps.Values(existing), func(a, b *api.Pod) int {
		return strings.Compare(b.Meta.Name, a.Meta.Name)
	})

	kept := 0
	for _, pod := range lastFirst {
		if pod.Status.Ready && !pod.Meta.IsDeleting() && kept < mustKeep {
			kept++
			continue
		}

		s.RemovePod(pod.Meta.UID)
		defer s.SetPod(pod)
	}

	c := s.newClass(r)

	// New pods make up the rest. That is one pod, unless too few old ones are ready, as when the rollout adds replicas.
	for n := range min(mustKeep+1-kept, wanted) {
		planned := &api.Pod{}
		planned.Meta.UID = fmt.Sprintf("%s %d", forecastRevision, n)

		node := s.chooseNode(c)
		if node < 0 {
			// No node has room. The pod may still start by borrowing what is reserved for an old pod, its lender.
			lender, hint := s.findLender(c)
			if holder := s.findDeviceHolder(c); lender == nil && holder != "" {
				if w.mayStopLast && wanted == 1 {
					return ""
				}

				hint = describeDeviceHolder(holder)
			}

			if lender == nil && n > 0 { // only added replicas need more than one new pod at a time
				return c.message + hint + ". Add the replicas in an apply of their own, or lower update.min_available"
			}

			if lender == nil {
				return c.message + hint
			}

			node = s.index[lender.Spec.Node]
			planned.Spec.Lender = lender.Meta.UID
		}

		s.place(planned.Meta.UID, c.request, node, planned)
		defer s.RemovePod(planned.Meta.UID)
	}

	return ""
}

// countFitting returns how many pods of a class fit together, up to limit. It places them, and removes them again.
func (s *State) countFitting(c *class, limit int) int {
	var placed []string
	for len(placed) < limit {
		i := s.chooseNode(c)
		if i < 0 {
			break
		}

		uid := fmt.Sprintf("%s %d", forecastRevision, len(placed))
		s.place(uid, c.request, i, nil)
		placed = append(placed, uid)
	}

	for _, uid := range placed {
		s.RemovePod(uid)
	}

	return len(placed)
}

// explainNodes returns for each node why the request does not fit there now, or "" if it does.
func (s *State) explainNodes(r *request) map[string]string {
	q := s.newQuery(s.newClass(r))

	out := map[string]string{}
	for i, n := range s.nodes {
		if !n.isDeleted {
			out[n.name] = q.describeRefusal(i)
		}
	}

	return out
}
