// Package access publishes access rules and the addresses of pods as access groups, which all
// nodes may read.
//
// Invariants:
//   - A cluster without rules has no groups. With a rule, the groups have every pod from the
//     moment that it has an address until it has ended.
//   - A restricted pod is listed as starting only with or after the rules that applied when it
//     was created, or newer ones.
package access

import (
	"context"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/netpolicy"
	"github.com/clusterd/terraform-provider-clusterd/internal/reconcile"
)

// groupIndex finds access groups by their workload or namespace. Groups with rules also have the
// value withRules.
const (
	groupIndex = "of"
	withRules  = "rules"
)

type controller struct {
	client *client.Client
	caches *reconcile.Caches
	log    hclog.Logger

	isActive atomic.Bool // a group has rules
	wrote    reconcile.Written
}

// NewLoop returns the controller of access groups.
func NewLoop(cl *client.Client, caches *reconcile.Caches, log hclog.Logger) reconcile.Loop {
	c := &controller{client: cl, caches: caches, log: log.Named("access")}

	caches.AccessGroups.AddIndex(groupIndex, func(g *api.AccessGroup) []string {
		if g.Spec.Access != nil {
			return []string{g.Spec.Of.String(), withRules}
		}

		return []string{g.Spec.Of.String()}
	})

	enqueueIf := func(isAffected bool, ref api.Ref) []api.Ref {
		if !isAffected {
			return nil
		}

		return []api.Ref{ref}
	}

	return reconcile.Loop{
		Name:    "access",
		Workers: 8,
		Watch: []reconcile.Source{
			caches.AccessGroups.Refs(func(g *api.AccessGroup) []api.Ref { return append(c.updateActive(), g.Spec.Of) }),
			caches.Namespaces.Refs(func(o *api.Namespace) []api.Ref {
				return enqueueIf(o.Spec.Access != nil, o.Ref())
			}),
			caches.Apps.Refs(func(o *api.App) []api.Ref { return enqueueIf(o.Spec.Access != nil, o.Ref()) }),
			caches.Jobs.Refs(func(o *api.Job) []api.Ref { return enqueueIf(o.Spec.Access != nil, o.Ref()) }),
			caches.Pods.Refs(func(p *api.Pod) []api.Ref {
				if !p.Spec.Restricted && !c.isActive.Load() {
					return nil
				}

				refs := enqueueIf(c.isDeleting(p.Meta.Namespace), api.Namespaces.Ref("", p.Meta.Namespace))

				return append(refs, api.WorkloadOf(p))
			}),
		},
		Reconcile: c.reconcile,
	}
}

// updateActive returns all workloads if the cluster has got its first rule or lost its last.
func (c *controller) updateActive() (affected []api.Ref) {
	isActive := false
	for range c.caches.AccessGroups.AllBy(groupIndex, withRules) {
		isActive = true
		break
	}

	wasActive := c.isActive.Swap(isActive)
	if wasActive == isActive {
		return nil
	}

	for pod := range c.caches.Pods.All() {
		affected = append(affected, api.WorkloadOf(pod))
	}

	for g := range c.caches.AccessGroups.All() {
		affected = append(affected, g.Spec.Of)
	}

	return affected
}

func namespaceOf(ref api.Ref) string { return netpolicy.NamespaceOf(ref).Name }

func (c *controller) reconcile(ctx context.Context, ref api.Ref) (time.Duration, error) {
	if err := c.caches.AccessGroups.WaitForRevision(ctx, c.wrote.Of(ref)); err != nil {
		return 0, err
	}

	c.wrote.Forget(ref)

	o, unchanged := c.observe(ref)
	p := computePlan(o)

	preconditions := []api.BatchPrecondition{unchanged}
	if p.startsPods() {
		namespace := netpolicy.NamespaceOf(ref)

		defaults, unchanged := c.readRules(namespace)
		if !reflect.DeepEqual(defaults, c.readPublishedRules(namespace)) {
			return 0, batch.ErrStale
		}

		preconditions = append(preconditions, unchanged)
	}

	writes := p.writes()
	if len(writes) > 0 && c.log.IsDebug() {
		c.log.Debug("plan", "ref", ref, "plan", p.String())
	}

	return 0, batch.Apply(ctx, c.client, preconditions, writes, func(_ api.Ref, revision int64) {
		c.wrote.Note(ref, revision)
	})
}

// observe returns the state of a workload or namespace, and the precondition that its rules are still declared.
func (c *controller) observe(ref api.Ref) (o observed, unchanged api.BatchPrecondition) {
	o = observed{
		of:       ref,
		pods:     c.listPods(ref),
		groups:   c.caches.AccessGroups.By(groupIndex, "", ref.String()),
		isActive: c.isActive.Load(),
	}

	o.access, unchanged = c.readRules(ref)
	if unchanged.Absent && len(o.pods) > 0 {
		o.access = c.readPublishedRules(ref) // the pods have outlived their workload
	}

	if ref.Kind == api.Namespaces.Name && c.isEmptied(ref.Name) {
		o.access = nil
	}

	return o, unchanged
}

func (c *controller) listPods(ref api.Ref) []*api.Pod {
	switch ref.Kind {
	case api.Apps.Name:
		return c.caches.Pods.By("app", ref.Namespace, ref.Name)
	case api.Jobs.Name:
		return c.caches.Pods.By("job", ref.Namespace, ref.Name)
	}

	if pod := c.caches.Pods.Get(ref.Namespace, ref.Name); pod != nil {
		return []*api.Pod{pod}
	}

	return nil
}

// readRules returns the declared rules or nil, and the precondition that they are still declared.
func (c *controller) readRules(ref api.Ref) (access *api.Access, unchanged api.BatchPrecondition) {
	var meta api.Meta
	switch ref.Kind {
	case api.Apps.Name:
		o := api.Deref(c.caches.Apps.Get(ref.Namespace, ref.Name))
		meta = o.Meta
		access = o.Spec.Access
	case api.Jobs.Name:
		o := api.Deref(c.caches.Jobs.Get(ref.Namespace, ref.Name))
		meta = o.Meta
		access = o.Spec.Access
	case api.Namespaces.Name:
		o := api.Deref(c.caches.Namespaces.Get("", ref.Name))
		meta = o.Meta
		access = o.Spec.Access
	default:
		meta = api.Deref(c.caches.Pods.Get(ref.Namespace, ref.Name)).Meta
	}

	if !access.HasRules() {
		access = nil
	}

	return access, api.BatchPrecondition{Ref: ref, Absent: meta.UID == "", UID: meta.UID, Generation: meta.Generation}
}

func (c *controller) readPublishedRules(ref api.Ref) *api.Access {
	return api.Deref(c.caches.AccessGroups.Get(namespaceOf(ref), groupName(ref, 0))).Spec.Access
}

// isEmptied reports whether a namespace is being deleted and has no pods. It cannot be removed
// while it contains the group with its rules.
func (c *controller) isEmptied(namespace string) bool {
	if !c.isDeleting(namespace) {
		return false
	}

	for pod := range c.caches.Pods.All() {
		if pod.Meta.Namespace == namespace {
			return false
		}
	}

	return true
}

func (c *controller) isDeleting(namespace string) bool {
	ns := c.caches.Namespaces.Get("", namespace)
	return ns != nil && ns.Meta.IsDeleting()
}
