// Package namespace reports what namespaces use of their quota, pauses and resumes them, deletes those that have
// expired, and empties deleted namespaces.
//
// A leader deletes an expired namespace only after it has warned for a while by its monotonic clock. That covers a long
// shutdown, a restore and a clock that jumps.
//
// Invariants: a deleted namespace is removed only when it contains nothing but events. Nothing in it is
// deleted while one of its objects has deletion protection.
package namespace

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

const (
	// maxBlockers limits how many remaining objects the status names.
	maxBlockers = 10
	// recheckInterval is how often a deleted namespace is checked, since the loop does not watch all kinds.
	recheckInterval = 2 * time.Second
)

// deletionOrder has the kinds that are deleted first, in stages: workloads, what refers to them, and volumes,
// whose drivers need secrets. All other declared objects follow. Derived objects are deleted with the objects that
// they belong to.
var deletionOrder = [][]string{{api.Apps.Name, api.Jobs.Name}, {api.Services.Name, api.Routes.Name}, {api.Volumes.Name}}

// object is one object in a deleted namespace.
type object struct {
	ref         api.Ref
	uid         string
	isDerived   bool
	isDeleting  bool
	isProtected bool
	isLost      bool // a volume on a dead node, which only a forced deletion removes
}

// stage returns when an object is deleted, in the order of deletionOrder.
func (o object) stage() int {
	if o.isDerived {
		return len(deletionOrder) + 1
	}

	i := slices.IndexFunc(deletionOrder, func(kinds []string) bool { return slices.Contains(kinds, o.ref.Kind) })
	if i >= 0 {
		return i
	}

	return len(deletionOrder)
}

// plan is the next step for a deleted namespace.
type plan struct {
	remove             []object
	finalizesNamespace bool
	status             api.NamespaceStatus
}

// String returns the plan like a Terraform plan, for the debug log.
func (p plan) String() string {
	var b strings.Builder
	for _, o := range p.remove {
		fmt.Fprintf(&b, "- %s\n", o.ref)
	}

	if p.finalizesNamespace {
		b.WriteString("x the namespace\n")
	}

	return b.String()
}

// computePlan deletes the objects of the first stage that is left, and reports what remains.
func computePlan(objects []object) (p plan) {
	if len(objects) == 0 {
		p.finalizesNamespace = true
		return p
	}

	objects = slices.SortedFunc(slices.Values(objects), func(a, b object) int {
		return cmp.Or(a.stage()-b.stage(), strings.Compare(a.ref.String(), b.ref.String()))
	})

	protected := slices.DeleteFunc(slices.Clone(objects), func(o object) bool { return !o.isProtected || o.isDeleting })
	if len(protected) > 0 {
		p.status.Blockers = listBlockers(protected)
		p.status.Reason = api.ReasonDeletionProtected
		p.status.Message = fmt.Sprintf("to be deleted: waits until deletion_protection is false on %s. "+
			"Until then, nothing in the namespace is deleted. To keep the namespace, run clusterd undelete namespace",
			strings.Join(p.status.Blockers, ", "))

		return p
	}

	for _, o := range objects {
		// The objects are sorted, so the first one has the current stage. Derived objects go with their owners.
		if o.stage() == objects[0].stage() && !o.isDerived && !o.isDeleting && !o.isLost {
			p.remove = append(p.remove, o)
		}
	}

	p.status.Blockers = listBlockers(objects)
	p.status.Reason, p.status.Message = describeRemaining(objects)

	return p
}

func listBlockers(objects []object) (refs []string) {
	for _, o := range objects[:min(len(objects), maxBlockers)] {
		refs = append(refs, o.ref.String())
	}

	return refs
}

// describeRemaining returns what a deleted namespace waits for, for programs and for people.
func describeRemaining(objects []object) (reason api.Reason, message string) {
	if i := slices.IndexFunc(objects, func(o object) bool { return o.isLost }); i >= 0 {
		ref := objects[i].ref

		return api.ReasonVolumeLost, fmt.Sprintf("being deleted: waits for %s, whose node is dead; "+
			"start the node again, or if it never comes back, run clusterd delete volume %s -n %s --force; "+
			"a stateful pod that may still run there also needs clusterd node confirm-off",
			ref, ref.Name, ref.Namespace)
	}

	return api.ReasonDeleting, fmt.Sprint("being deleted: waits for ", objects[0].ref) + human.AndMore(len(objects)-1)
}

type controller struct {
	summedAt map[string]time.Time // by namespace: when its usage was last summed
	warnedAt map[string]time.Time // by namespace: when this leader began to warn of its expiry
}

// NewLoop returns the controller of namespaces.
func NewLoop() reconcile.Loop {
	c := &controller{summedAt: map[string]time.Time{}, warnedAt: map[string]time.Time{}}

	isDeleting := func(ns *api.Namespace) bool { return ns.Meta.IsDeleting() }

	watch := []reconcile.Source{
		reconcile.Each(api.Namespaces),
		onMember(api.EndpointSlices, isDeleting),
		onMember(api.Pods, func(ns *api.Namespace) bool { return isDeleting(ns) || isChangingPause(ns) }),
		onMember(api.Domains, func(*api.Namespace) bool { return true }),
		reconcile.On(api.Pods, func(snap *reconcile.Snapshot, pod *api.Pod) []api.Ref {
			return reconcile.If(isChargedByPods(snap, pod), api.Namespaces.Ref("", pod.Meta.Namespace))
		}).Coalesced(),
	}

	// Watch each kind that counts towards the usage if there is a quota. Without one, fewer kinds count.
	for _, k := range api.Kinds {
		if kind := k.Info(); isCharged(kind, true) {
			isAffected := func(ns *api.Namespace) bool { return isCharged(kind, ns.Effective.Quota != nil) }
			watch = append(watch, onMember(k, isAffected))
		}
	}

	return reconcile.Loop{Name: "namespace", Watch: watch, Reconcile: c.reconcile}
}

// onMember returns a source that enqueues the namespace of each changed object, if it is affected.
func onMember(k api.AnyKind, isAffected func(*api.Namespace) bool) reconcile.Source {
	return reconcile.OnKind(k, func(snap *reconcile.Snapshot, o api.Any) []api.Ref {
		name := o.GetMeta().Namespace
		ns := reconcile.Get(snap, api.Namespaces, "", name)

		return reconcile.If(ns != nil && isAffected(ns), api.Namespaces.Ref("", name))
	}).Coalesced()
}

func (c *controller) reconcile(ctx context.Context, r *reconcile.Request) (requeueAfter time.Duration, err error) {
	ns := reconcile.Get(r.Snapshot, api.Namespaces, "", r.Ref.Name)
	if ns == nil {
		delete(c.summedAt, r.Ref.Name)
		delete(c.warnedAt, r.Ref.Name)

		return 0, nil
	}

	if !ns.Meta.IsDeleting() {
		return c.reconcileActive(ctx, r, ns)
	}

	delete(c.warnedAt, r.Ref.Name) // if the deletion is cancelled, the warning period starts again

	// Plan from the newest state, because a user may just have protected an object. If the namespace itself has changed
	// meanwhile, ns is outdated, and that change triggers the next reconcile.
	unchanged := r.Snapshot.RequireUnchanged(r.Ref)
	if err := r.Refresh(ctx); err != nil || r.Snapshot.RequireUnchanged(r.Ref) != unchanged {
		return 0, err
	}

	p := computePlan(listObjects(r.Snapshot, r.Ref.Name))
	p.status.Used = ns.Status.Used
	p.status.ExpiresAt = ns.Status.ExpiresAt
	p.status.Intent = ns.Status.Intent
	p.status.Pause = planPause(r.Snapshot, ns, api.Now()) // a protected object can hold up the deletion for long

	r.LogPlan(p)

	if p.finalizesNamespace {
		return 0, batch.Remove(ctx, r)
	}

	var writes []batch.Write
	for _, o := range p.remove {
		writes = append(writes, batch.Delete(o.ref, o.uid))
	}

	if !reflect.DeepEqual(p.status, ns.Status) {
		o := *ns
		o.Status = p.status
		writes = append(writes, batch.PutStatus(api.Namespaces, &o))
	}

	return recheckInterval, batch.Apply(ctx, r, writes)
}

// reconcileActive deletes a namespace that has expired. Otherwise it reports its usage, expiry and pause, which
// also removes the message of a deletion that was cancelled.
func (c *controller) reconcileActive(
	ctx context.Context, r *reconcile.Request, ns *api.Namespace,
) (requeueAfter time.Duration, err error) {
	e := c.planExpiry(ns, r.Doubt()) // also updates warnedAt
	status := e.status()

	// PassiveSince marks a restored cluster that is not yet activated. The API server sets it, so it is carried over.
	status.PassiveSince = ns.Status.PassiveSince
	status.Intent = ns.Status.Intent
	status.Pause = planPause(r.Snapshot, ns, api.Now())

	if e.isDue {
		refusal, err := expire(ctx, r, ns)
		if refusal == "" { // the namespace is being deleted, or the request has failed
			return 0, err
		}

		status.Reason = api.ReasonExpiryBlocked
		status.Message = "has expired, but " + refusal
	}

	status.Used, requeueAfter = c.measureUsage(r.Snapshot, ns)
	requeueAfter = workload.Earlier(requeueAfter, e.requeueAfter)

	if reflect.DeepEqual(status, ns.Status) {
		return requeueAfter, nil
	}

	o := *ns
	o.Status = status

	if err := batch.Apply(ctx, r, []batch.Write{batch.PutStatus(api.Namespaces, &o)}); err != nil {
		return 0, fmt.Errorf("write the status of %s: %w", ns.Ref(), err)
	}

	if status.HasExpiryWarning() && status.Reason != ns.Status.Reason {
		event := api.Event{Warning: true, Reason: status.Reason, Message: status.Message, By: "namespace"}
		batch.RecordEvents(ctx, r, r.Ref, []api.Event{event})
	}

	return requeueAfter, nil
}

// listObjects returns all objects in a namespace. A snapshot has no events. An object does not count as protected while
// a user has lifted its deletion protection for a limited time (IsUnprotected).
func listObjects(snap *reconcile.Snapshot, namespace string) (objects []object) {
	for _, k := range api.Kinds {
		kind := k.Info()
		for _, o := range snap.ListKind(kind.Name, namespace) {
			meta := o.GetMeta()
			hasOwner := kind.Name != api.Images.Name && !api.IsRetained(o)

			objects = append(objects, object{
				ref:         api.Ref{Kind: kind.Name, Namespace: namespace, Name: meta.Name},
				uid:         meta.UID,
				isDerived:   kind.Derived && hasOwner,
				isDeleting:  meta.IsDeleting(),
				isProtected: api.HasDeletionProtection(o) && !meta.IsUnprotected(api.Now()),
				isLost:      isOnDeadNode(snap, o),
			})
		}
	}

	return objects
}

// isOnDeadNode reports whether o is a volume whose deletion waits for its dead node. A held volume, whose data is
// missing or in doubt, also has the phase lost, but its deletion does not wait. Nor is there anything to wait for once
// the node has been deleted.
func isOnDeadNode(snap *reconcile.Snapshot, o api.Any) bool {
	v, isVolume := o.(*api.Volume)
	return isVolume && v.Status.Phase == api.VolumeLost && !v.Status.IsHeld() && snap.Nodes()[v.Status.Node] != nil
}
