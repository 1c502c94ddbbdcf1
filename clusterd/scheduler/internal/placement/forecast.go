package placement

import (
	"fmt"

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
	// surges is true if a new pod starts beside the old ones if there is room, and otherwise after one has stopped.
	surges bool
	// keepsAll is true if min_available lets no old pod stop first.
	keepsAll bool
	// extra is how many pods beyond the wanted ones a rollout starts with.
	extra int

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

		// Other updates stop an old pod first, so they need no extra room.
		switch update := api.Deref(v.Effective.Update); {
		case update.Canary != nil:
			w.extra = *update.Canary
		case update.Strategy == api.StrategyRolling && !update.Surge.IsNone():
			w.extra = 1
			w.surges = true
			w.keepsAll = api.MinAvailable(v) >= api.Desired(v)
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

// Forecast returns how many pods of a workload would get a node. existing has its current pods.
//
// It works in three steps, after which the state is as before:
//  1. Existing pods with an equal request stay, and count as fitting. The others are removed: new pods replace them.
//  2. The missing pods are tried in the room that is then free.
//  3. The removed pods are put back, to see whether the new ones have room beside them. If not, the result is tight:
//     only a dry run can tell which pods stop first, borrow or are preempted.
func (s *State) Forecast(w Workload, existing map[string]*api.Pod) *api.PlanPlacement {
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

	missing := wanted - out.Fits
	c := s.newClass(r)
	out.Fits += s.countFitting(c, missing) // sets c.message and c.refusals if a pod does not fit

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

	// This state does not know that a pod must run where its volume is.
	isTiedToData := missing > 0 && len(w.Volumes) > 0

	if len(existing) > 0 && !w.isPerNode {
		missing += w.extra
	}

	out.IsTight = out.Fits < wanted || isTiedToData || s.countFitting(s.newClass(r), missing) < missing
	out.StopsFirst = out.Fits == wanted && wanted > 0 && w.surges && s.needsHandover(r)

	// A new node has the devices. A rollout waits for it rather than stop a pod that the app needs.
	if !w.isPerNode && s.findGrowingPool(r, 1) != "" {
		out.UnknownDevices = ""
		out.StopsFirst = out.StopsFirst && !w.keepsAll
	}

	return out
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
