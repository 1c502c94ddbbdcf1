// Package namespace reports what namespaces use of their quota, deletes those that have expired, and
// empties deleted namespaces.
//
// Invariants: a deleted namespace is removed only when it contains nothing but events. Nothing in it is
// deleted while one of its objects has deletion protection.
package namespace

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/reconcile"
)

const (
	// maxBlockers limits how many remaining objects the status names.
	maxBlockers = 10
	// recheckInterval is how often a deleted namespace is checked, since not all kinds have a cache.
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
		p.status.Message = fmt.Sprintf("to be deleted: waits until deletion_protection is false on %s; "+
			"nothing in the namespace is deleted before. To keep the namespace, run clusterd undelete namespace",
			strings.Join(p.status.Blockers, ", "))

		return p
	}

	for _, o := range objects {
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
			"if the node never comes back, run clusterd delete volume %s -n %s --force; "+
			"a stateful pod that may still run there also needs clusterd node confirm-off",
			ref, ref.Name, ref.Namespace)
	}

	if len(objects) == 1 {
		return api.ReasonDeleting, fmt.Sprintf("being deleted: waits for %s", objects[0].ref)
	}

	return api.ReasonDeleting, fmt.Sprintf("being deleted: waits for %s and %d other objects",
		objects[0].ref, len(objects)-1)
}

type controller struct {
	client     *client.Client
	namespaces *client.Kind[*api.Namespace]
	caches     *reconcile.Caches
	log        hclog.Logger

	summedAt map[string]time.Time // by namespace: when its usage was last summed
	warnedAt map[string]time.Time // by namespace: when this leader began to warn of its expiry
}

// NewLoop returns the controller of namespaces.
func NewLoop(c *client.Client, caches *reconcile.Caches, log hclog.Logger) reconcile.Loop {
	ctrl := &controller{
		client:     c,
		namespaces: client.Of(c, api.Namespaces),
		caches:     caches,
		log:        log.Named("namespace"),
		summedAt:   map[string]time.Time{},
		warnedAt:   map[string]time.Time{},
	}

	always := func(namespace string) []api.Ref { return []api.Ref{api.Namespaces.Ref("", namespace)} }
	ifDeleting := func(namespace string) []api.Ref {
		if ns := caches.Namespaces.Get("", namespace); ns == nil || !ns.Meta.IsDeleting() {
			return nil
		}

		return always(namespace)
	}
	ifLimited := func(namespace string) []api.Ref {
		if ns := caches.Namespaces.Get("", namespace); ns == nil || ns.Effective.Quota == nil {
			return nil
		}

		return always(namespace)
	}

	return reconcile.Loop{
		Name: "namespace",
		Watch: []reconcile.Source{
			caches.Namespaces.Each(),
			caches.Services.Refs(func(o *api.Service) []api.Ref { return always(o.Meta.Namespace) }),
			caches.Routes.Refs(func(o *api.Route) []api.Ref { return always(o.Meta.Namespace) }),
			caches.Volumes.Refs(func(o *api.Volume) []api.Ref { return always(o.Meta.Namespace) }),
			caches.Configs.Refs(func(o *api.Config) []api.Ref { return ifLimited(o.Meta.Namespace) }),
			caches.Secrets.Refs(func(o *api.Secret) []api.Ref { return ifLimited(o.Meta.Namespace) }),
			caches.Contents.Refs(func(o *api.Content) []api.Ref { return ifLimited(o.Meta.Namespace) }),
			caches.Apps.Refs(func(o *api.App) []api.Ref { return always(o.Meta.Namespace) }),
			caches.Jobs.Refs(func(o *api.Job) []api.Ref { return always(o.Meta.Namespace) }),
			caches.Pods.Refs(func(o *api.Pod) []api.Ref {
				if ctrl.isChargedByPods(o) {
					return always(o.Meta.Namespace)
				}

				return ifDeleting(o.Meta.Namespace)
			}),
			caches.Endpoints.Refs(func(o *api.Endpoints) []api.Ref { return ifDeleting(o.Meta.Namespace) }),
		},
		Reconcile: ctrl.reconcile,
	}
}

func (c *controller) reconcile(ctx context.Context, ref api.Ref) (requeueAfter time.Duration, err error) {
	ns := c.caches.Namespaces.Get("", ref.Name)
	if ns == nil {
		delete(c.summedAt, ref.Name)
		delete(c.warnedAt, ref.Name)

		return 0, nil
	}

	if !ns.Meta.IsDeleting() {
		return c.reconcileActive(ctx, ns)
	}

	delete(c.warnedAt, ref.Name) // a cancelled deletion gets a new notice

	objects, err := c.listObjects(ctx, ref.Name)
	if err != nil {
		return 0, err
	}

	p := computePlan(objects)
	p.status.Used = ns.Status.Used
	p.status.ExpiresAt = ns.Status.ExpiresAt

	if c.log.IsDebug() {
		c.log.Debug("plan", "ref", ref, "plan", p.String())
	}

	if p.finalizesNamespace {
		return 0, c.finalize(ctx, ns)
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

	// Nothing is deleted after somebody has cancelled the deletion of the namespace. The status comes last,
	// because it changes the revision.
	unchanged := []api.BatchPrecondition{{Ref: ref, Revision: ns.Meta.Revision}}

	return recheckInterval, batch.Apply(ctx, c.client, unchanged, writes, nil)
}

// reconcileActive deletes a namespace that has expired. Otherwise it reports its usage and its expiry, which also
// removes the message of a deletion that was cancelled.
func (c *controller) reconcileActive(ctx context.Context, ns *api.Namespace) (requeueAfter time.Duration, err error) {
	e := c.planExpiry(ns)
	status := e.status()

	if e.isDue {
		refusal, err := c.expire(ctx, ns)
		if refusal == "" {
			return 0, err
		}

		status.Reason = api.ReasonExpiryBlocked
		status.Message = "has expired, but " + refusal
	}

	status.Used, requeueAfter = c.measureUsage(ns)
	requeueAfter = workload.Earlier(requeueAfter, e.requeueAfter)

	if reflect.DeepEqual(status, ns.Status) {
		return requeueAfter, nil
	}

	o := *ns
	o.Status = status

	if _, err := c.namespaces.PutStatus(ctx, &o); err != nil && !batch.IsGone(err) {
		return 0, fmt.Errorf("write the status of %s: %w", ns.Ref(), err)
	}

	if status.HasExpiryWarning() && status.Reason != ns.Status.Reason {
		event := api.Event{Warning: true, Reason: status.Reason, Message: status.Message, By: "namespace"}
		batch.RecordEvents(ctx, c.client, c.log, api.Namespaces.Ref("", ns.Meta.Name), []api.Event{event})
	}

	return requeueAfter, nil
}

// finalize removes an empty namespace.
func (c *controller) finalize(ctx context.Context, ns *api.Namespace) error {
	err := c.namespaces.Finalize(ctx, "", ns.Meta.Name, ns.Meta.UID)
	if batch.IsGone(err) {
		return nil
	}

	if err != nil {
		return fmt.Errorf("remove %s: %w", ns.Ref(), err)
	}

	c.log.Info("namespace removed", "ref", api.Namespaces.Ref("", ns.Meta.Name))

	return nil
}

// listObjects returns all objects in a namespace except events. It reads from the API instead of the
// caches, because an object that it misses would stay forever.
func (c *controller) listObjects(ctx context.Context, namespace string) (objects []object, err error) {
	for _, k := range api.Kinds {
		kind := k.Info()
		if kind.Scope != api.Namespaced || kind.Name == api.EventRings.Name {
			continue
		}

		var list struct {
			Items []struct {
				Meta      api.Meta
				Effective struct {
					DeletionProtection bool `json:"deletion_protection"`
				}
				Status struct {
					Phase, Node string
					Reason      api.Reason
				}
			}
		}
		if err := c.client.Call(ctx, http.MethodGet, client.Path(kind, namespace, ""), nil, nil, &list); err != nil {
			return nil, fmt.Errorf("list %s in namespace %s: %w", kind.Plural, namespace, err)
		}

		for _, o := range list.Items {
			// A held volume is lost, too, but it waits for no dead node.
			isHeld := api.VolumeStatus{Reason: o.Status.Reason}.IsHeld()
			isLost := kind.Name == api.Volumes.Name && o.Status.Phase == string(api.VolumeLost) && !isHeld
			objects = append(objects, object{
				ref:         api.Ref{Kind: kind.Name, Namespace: namespace, Name: o.Meta.Name},
				uid:         o.Meta.UID,
				isDerived:   kind.Derived,
				isDeleting:  o.Meta.IsDeleting(),
				isProtected: o.Effective.DeletionProtection && !o.Meta.IsUnprotected(time.Now()),
				isLost:      isLost && c.caches.Nodes.Get("", o.Status.Node) != nil,
			})
		}
	}

	return objects, nil
}
