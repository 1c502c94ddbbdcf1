package server

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// RestorePlan is what a restore changes in a cluster.
type RestorePlan struct {
	Forgotten []api.Ref // objects that are newer than the snapshot
	Reverted  []api.Ref // objects whose spec has changed since
	Revived   []api.Ref // objects that were deleted since
	OtherData []api.Ref // volumes that have moved since, or for which a user has chosen other data

	// Revoked is the access that was taken away since the snapshot. The restored server removes it again.
	Revoked []apiserver.Revocation

	// Stopped are the pods that their nodes stop at once, because the snapshot does not have them.
	Stopped []*api.Pod
	// Kept are the pods that replace those of their apps in the snapshot. They keep running, until a
	// rolling update replaces those that differ from the restored app.
	Kept []*api.Pod
}

// IsPlanned reports whether PlanRestore looks at the objects of a kind. The cluster derives the others.
func IsPlanned(kind api.Info) bool { return !kind.Derived || kind.Name == api.Pods.Name }

// IsSameCluster reports whether two states are of one cluster, whose default namespace is never deleted.
func IsSameCluster(a, b []api.Any) bool {
	ref := api.Namespaces.Ref("", api.DefaultNamespace)
	namespace := indexObjects(a)[ref]

	return namespace != nil && indexObjects(b).find(namespace) != nil
}

// PlanRestore compares the objects of a snapshot with the current ones.
func PlanRestore(savedObjects, currentObjects []api.Any) (p RestorePlan) {
	saved := indexObjects(savedObjects)
	current := indexObjects(currentObjects)

	for _, o := range current.sorted() {
		before := saved.find(o)

		switch _, isPod := o.(*api.Pod); {
		case isPod:
			// planPods covers these.
		case before == nil:
			p.Forgotten = append(p.Forgotten, o.Ref())
		case before.GetMeta().Generation != o.GetMeta().Generation:
			p.Reverted = append(p.Reverted, o.Ref())
		}

		if v, isVolume := before.(*api.Volume); isVolume && hasOtherData(v, o.(*api.Volume)) {
			p.OtherData = append(p.OtherData, o.Ref())
		}
	}

	for _, o := range saved.sorted() {
		_, isPod := o.(*api.Pod)

		switch revocation, isRevoked := findRevocation(o, current[o.Ref()]); {
		case isRevoked:
			p.Revoked = append(p.Revoked, revocation)
			p.Reverted = slices.DeleteFunc(p.Reverted, func(ref api.Ref) bool { return ref == o.Ref() })
		case !isPod && current.find(o) == nil:
			p.Revived = append(p.Revived, o.Ref())
		}
	}

	p.planPods(saved, current)

	return p
}

// hasOtherData reports whether a volume has got other data, or another node, since it was saved.
func hasOtherData(saved, current *api.Volume) bool {
	// A volume that has got its first node since the snapshot has not moved.
	hasMoved := saved.Status.Node != "" && saved.Status.Node != current.Status.Node
	return hasMoved || api.VolumeDataID(saved) != api.VolumeDataID(current)
}

// planPods decides which of the pods that are newer than the snapshot can keep running.
func (p *RestorePlan) planPods(saved, current objectIndex) {
	savedPods := saved.listActivePods()
	currentPods := current.listActivePods()

	room := newRoom(saved)
	// The restored cluster has the pods of the snapshot. A newer pod is kept only if it fits beside those of the other
	// apps, and if the snapshot knows its node.
	for _, pods := range savedPods {
		room.take(pods, 1)
	}

	isNew := func(pod *api.Pod) bool { return saved.find(pod) == nil }
	isOnNewNode := func(pod *api.Pod) bool { return saved.find(current[api.Nodes.Ref("", pod.Spec.Node)]) == nil }

	for _, owner := range slices.SortedFunc(maps.Keys(currentPods), compareRefs) {
		pods := currentPods[owner]
		candidates := slices.DeleteFunc(slices.Clone(pods), isOnNewNode)
		app, _ := saved.find(current[owner]).(*api.App)

		isWorthKeeping := slices.ContainsFunc(candidates, isNew) && canKeepPods(app, candidates)

		keepsCandidates := isWorthKeeping && room.exchange(savedPods[owner], candidates)
		if keepsCandidates {
			p.Kept = append(p.Kept, candidates...)
		}

		for _, pod := range pods {
			if isKept := keepsCandidates && !isOnNewNode(pod); isNew(pod) && !isKept {
				p.Stopped = append(p.Stopped, pod)
			}
		}
	}
}

// canKeepPods reports whether the controller of a restored app would replace its newer pods one by one.
// It is false for a nil app. Ordinals, volumes and ports of nodes may have other holders in the snapshot.
func canKeepPods(app *api.App, pods []*api.Pod) bool {
	if app == nil || app.Effective.Stateful != nil || app.Status.Rollout.Phase != api.RolloutComplete {
		return false
	}

	return !slices.ContainsFunc(pods, func(pod *api.Pod) bool {
		return pod.Spec.Ordinal != nil || len(pod.Spec.Uses()) > 0 || len(pod.Spec.NodePorts()) > 0
	})
}

// String returns the plan like a Terraform plan.
func (p RestorePlan) String() string {
	var b strings.Builder

	section := func(title, sign string, lines []string) {
		if len(lines) > 0 {
			fmt.Fprintf(&b, "%s:\n  %s %s\n", title, sign, strings.Join(lines, "\n  "+sign+" "))
		}
	}

	section("Forgotten, because they are newer than the snapshot", "-", describeRefs(p.Forgotten, forgottenNotes))
	section("Reverted to their spec in the snapshot", "~", describeRefs(p.Reverted, nil))
	section("Volumes that have got other data since; their pods wait for clusterd volume adopt or keep",
		"~", describeRefs(p.OtherData, nil))
	section("Back again, although they were deleted", "+", describeRefs(p.Revived, revivedNotes))
	section("Left out, because that access was revoked or changed since", "-", describeRevocations(p.Revoked))
	section("Pods that stop at once", "-", describePods(p.Stopped))
	section("Pods that keep running, until a rolling update replaces the outdated ones", "=", describePods(p.Kept))

	if b.Len() == 0 {
		return "The restore stops no pod and changes no object.\n"
	}

	return b.String()
}

// The consequences of a restore for the objects that it removes or brings back, by kind.
var (
	forgottenNotes = map[string]string{
		api.Nodes.Name:   "it must join again; take it out of your load balancer until then",
		api.Volumes.Name: "its data stays on its node",
	}
	revivedNotes = map[string]string{
		api.Volumes.Name: "its data is gone",
	}
)

func describeRefs(refs []api.Ref, notes map[string]string) (lines []string) {
	for _, ref := range refs {
		lines = append(lines, strings.TrimSuffix(ref.String()+": "+notes[ref.Kind], ": "))
	}

	return lines
}

func describePods(pods []*api.Pod) (lines []string) {
	for _, pod := range pods {
		lines = append(lines, fmt.Sprintf("%s on %s", pod.Ref(), pod.Spec.Node))
	}

	return lines
}

// objectIndex has the objects of a cluster by their references.
type objectIndex map[api.Ref]api.Any

func indexObjects(objects []api.Any) objectIndex {
	index := objectIndex{}
	for _, o := range objects {
		index[o.Ref()] = o
	}

	return index
}

func compareRefs(a, b api.Ref) int { return strings.Compare(a.String(), b.String()) }

// find returns the object with the name and UID of o, or nil. o may be nil.
func (index objectIndex) find(o api.Any) api.Any {
	if o == nil {
		return nil
	}

	if found := index[o.Ref()]; found != nil && found.GetMeta().UID == o.GetMeta().UID {
		return found
	}

	return nil
}

func (index objectIndex) sorted() (objects []api.Any) {
	for _, ref := range slices.SortedFunc(maps.Keys(index), compareRefs) {
		objects = append(objects, index[ref])
	}

	return objects
}

// listActivePods returns the pods that have a node and neither stop nor have ended, by their app. Those
// of jobs have a reference without a name.
func (index objectIndex) listActivePods() map[api.Ref][]*api.Pod {
	byApp := map[api.Ref][]*api.Pod{}

	for _, o := range index.sorted() {
		pod, isPod := o.(*api.Pod)
		if !isPod || pod.Spec.Node == "" || pod.Meta.IsDeleting() || pod.Status.Phase.HasEnded() {
			continue
		}

		app := api.Apps.Ref(pod.Meta.Namespace, pod.Spec.App)
		byApp[app] = append(byApp[app], pod)
	}

	return byApp
}

// room has what is free on each node.
type room map[string]resources

type resources struct{ cpu, memory, pods int64 }

func newRoom(index objectIndex) room {
	r := room{}

	for _, o := range index {
		if node, isNode := o.(*api.Node); isNode {
			all := node.Status.Allocatable
			r[node.Meta.Name] = resources{cpu: all.CPU.Milli(), memory: all.Memory.Bytes(), pods: int64(all.Pods)}
		}
	}

	return r
}

// take reserves the requests of pods n times. A negative n frees them.
//
// A replacement that borrows the reservation of its predecessor (decision 17) counts in full. So the plan may stop a
// pod that would have fitted, but a loan never makes it overcommit a node.
func (r room) take(pods []*api.Pod, n int64) {
	for _, pod := range pods {
		cpu, memory := pod.Spec.Requests()

		free := r[pod.Spec.Node]
		free.cpu -= n * cpu
		free.memory -= n * memory
		free.pods -= n
		r[pod.Spec.Node] = free
	}
}

// exchange gives the room of some pods to others. It changes nothing, and returns false, if they do not fit.
func (r room) exchange(out, in []*api.Pod) (fits bool) {
	r.take(out, -1)
	r.take(in, 1)

	isOverCommitted := slices.ContainsFunc(in, func(pod *api.Pod) bool {
		free := r[pod.Spec.Node]
		return min(free.cpu, free.memory, free.pods) < 0
	})
	if isOverCommitted {
		r.take(in, -1)
		r.take(out, 1)
	}

	return !isOverCommitted
}
