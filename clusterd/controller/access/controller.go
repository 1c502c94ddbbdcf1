// Package access publishes access rules and the addresses of pods as access groups, which all
// nodes may read.
//
// A group belongs to one owner: an app, a job, a pod without either, or a namespace. A pod is restricted if rules
// applied to it when it was created. Its node starts it only once a group lists it as starting.
//
// A namespace may have default rules, and an upper bound (allow.access) on what its workloads' rules can allow. The
// entry @published is expanded here, so a workload with open ports gets its own copy of its namespace's list.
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
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
)

var (
	groupsByOwner = reconcile.NewIndex(api.AccessGroups, func(g *api.AccessGroup) []string {
		return []string{g.Spec.Of.String()}
	})
	groupsWithRules = reconcile.NewSubset(api.AccessGroups, func(g *api.AccessGroup) bool {
		return g.Spec.Access != nil
	})
	otherNamespaces = reconcile.NewSubset(api.Namespaces, func(ns *api.Namespace) bool {
		return ns.Meta.Name != api.DefaultNamespace
	})
)

var defaultNamespace = api.Namespaces.Ref("", api.DefaultNamespace)

// errUnpublished delays the pods of a workload until the plan of its namespace has been applied.
var errUnpublished = api.Errorf(api.Precondition, "the rules of the namespace are not published yet")

// NewLoop returns the controller of access groups.
func NewLoop() reconcile.Loop {
	// Groups list pods only while the cluster has a rule (decision 54). So its first rule, and the removal of its last
	// one, change the groups of all workloads.
	hadRules := false // only the source below uses it, not the workers
	hadOneNamespace := true

	return reconcile.Loop{
		Name:    "access",
		Workers: 8,
		Watch: []reconcile.Source{
			reconcile.On(api.AccessGroups, func(snap *reconcile.Snapshot, g *api.AccessGroup) []api.Ref {
				if hasRules(snap) == hadRules {
					return []api.Ref{g.Spec.Of}
				}

				hadRules = !hadRules

				return append(listAllOwners(snap), g.Spec.Of)
			}),
			reconcile.OnChange(api.Namespaces, workload.SelectPolicy, listOwnersOfPolicy),
			// The default of the only namespace is not enforced: see api.Namespace.EnforcedSpec.
			reconcile.On(api.Namespaces, func(snap *reconcile.Snapshot, _ *api.Namespace) []api.Ref {
				if hasOneNamespace(snap) == hadOneNamespace {
					return nil
				}

				hadOneNamespace = !hadOneNamespace

				return append(listWorkloads(snap, api.DefaultNamespace), defaultNamespace)
			}),
			reconcile.OnChange(api.Services, selectGeneration[*api.Service], listAppOfService),
			reconcile.OnChange(api.Routes, selectGeneration[*api.Route], listAppsOfRoute),
			reconcile.OnChange(api.Apps, selectGeneration[*api.App], listSelf[*api.App]),
			reconcile.OnChange(api.Jobs, selectGeneration[*api.Job], listSelf[*api.Job]),
			reconcile.On(api.Pods, func(snap *reconcile.Snapshot, p *api.Pod) []api.Ref {
				// Without rules there are no groups to update. But a restricted pod still waits to be listed.
				if !p.Spec.Restricted && !hasRules(snap) {
					return nil
				}

				// The group of a deleted namespace must go after its last pod: see isEmptied.
				refs := reconcile.If(isDeleting(snap, p.Meta.Namespace), api.Namespaces.Ref("", p.Meta.Namespace))

				return append(refs, api.WorkloadOf(p))
			}),
		},
		Reconcile:     reconcileGroups,
		IgnoresStatus: true,
	}
}

func selectGeneration[O api.Any](o O) any { return o.GetMeta().Generation }

func listSelf[O api.Any](_ *reconcile.Snapshot, o O) []api.Ref { return []api.Ref{o.Ref()} }

func hasRules(snap *reconcile.Snapshot) bool { return !groupsWithRules.IsEmpty(snap) }

func hasOneNamespace(snap *reconcile.Snapshot) bool { return otherNamespaces.IsEmpty(snap) }

func listWorkloads(snap *reconcile.Snapshot, namespace string) []api.Ref {
	apps := reconcile.ListRefs(api.Apps, reconcile.List(snap, api.Apps, namespace)...)
	return append(apps, reconcile.ListRefs(api.Jobs, reconcile.List(snap, api.Jobs, namespace)...)...)
}

// listAllOwners returns what to reconcile when the cluster has got its first rule or lost its last.
func listAllOwners(snap *reconcile.Snapshot) (owners []api.Ref) {
	for _, pod := range reconcile.List(snap, api.Pods, "") {
		owners = append(owners, api.WorkloadOf(pod))
	}

	for _, g := range reconcile.List(snap, api.AccessGroups, "") {
		owners = append(owners, g.Spec.Of)
	}

	return owners
}

// listOwnersOfPolicy returns the owners of the groups that have the defaults or the upper bound of a namespace.
// It is also called with the previous version of the namespace, so the removal of either is not missed.
func listOwnersOfPolicy(snap *reconcile.Snapshot, ns *api.Namespace) []api.Ref {
	defaults := netpolicy.DefaultsOf(ns.Effective)

	owners := append(reconcile.If(defaults != nil, ns.Ref()), listBounded(snap, ns)...)
	if netpolicy.HasPublished(netpolicy.From.Entries(defaults)) {
		owners = append(owners, listWorkloads(snap, ns.Meta.Name)...)
	}

	return owners
}

// listBounded returns the owners of the published rules in a namespace, if it has an upper bound. Each group with rules
// has a copy of the bound.
func listBounded(snap *reconcile.Snapshot, namespace *api.Namespace) (owners []api.Ref) {
	if netpolicy.BoundOf(namespace.Effective) == nil {
		return nil
	}

	for _, g := range groupsWithRules.List(snap, namespace.Meta.Name) {
		owners = append(owners, g.Spec.Of)
	}

	return owners
}

func namespaceOf(ref api.Ref) string { return netpolicy.NamespaceOf(ref).Name }

// reconcileGroups writes the groups of one owner: an app, a job, a pod without either, or a namespace.
func reconcileGroups(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
	o := observe(r.Snapshot, r.Ref)
	p := computePlan(o)

	var preconditions []api.BatchPrecondition

	// A node starts a restricted pod as soon as a group lists it. Another worker publishes the default rules of the
	// namespace, and the pod must not run before them.
	if p.startsPods() {
		namespace := netpolicy.NamespaceOf(r.Ref)
		defaults := readRules(r.Snapshot, namespace)

		published := readPublished(r.Snapshot, namespace)
		if !reflect.DeepEqual(defaults, published.Access) || !reflect.DeepEqual(o.bound, published.Bound) {
			return 0, errUnpublished
		}

		// The second namespace brings the default of the first into force, which must keep its first pod out.
		if readRules(r.Snapshot, defaultNamespace) != nil && readPublished(r.Snapshot, defaultNamespace).Access == nil {
			return 0, errUnpublished
		}

		// The rules may have changed since the snapshot.
		preconditions = append(preconditions, r.Snapshot.RequireSameSpec(namespace))
	}

	writes := p.writes()
	if len(writes) > 0 {
		r.LogPlan(p)
	}

	return 0, batch.Apply(ctx, r, writes, preconditions...)
}

// observe returns the state of a workload or namespace.
func observe(snap *reconcile.Snapshot, ref api.Ref) observed {
	o := observed{
		of:       ref,
		access:   readRules(snap, ref),
		bound:    netpolicy.BoundOf(api.Deref(reconcile.Get(snap, api.Namespaces, "", namespaceOf(ref))).Effective),
		pods:     listPods(snap, ref),
		groups:   groupsByOwner.List(snap, "", ref.String()),
		isActive: hasRules(snap),
	}

	if snap.Find(ref) == nil && len(o.pods) > 0 {
		// The pods have outlived their workload, and keep its rules until they have ended.
		o.access = readPublished(snap, ref).Access
	}

	if ref.Kind == api.Namespaces.Name && isEmptied(snap, ref.Name) {
		o.access = nil
	}

	return o
}

func listPods(snap *reconcile.Snapshot, ref api.Ref) []*api.Pod {
	oneOff := workload.ListOneOffPods(snap, ref)

	switch ref.Kind {
	case api.Apps.Name:
		return append(reconcile.By(snap, api.Pods, "app", ref.Namespace, ref.Name), oneOff...)
	case api.Jobs.Name:
		return append(reconcile.By(snap, api.Pods, "job", ref.Namespace, ref.Name), oneOff...)
	}

	// The owner is a pod without an app or job, or a namespace. For a namespace, this finds nothing.
	if pod := reconcile.Get(snap, api.Pods, ref.Namespace, ref.Name); pod != nil {
		return []*api.Pod{pod}
	}

	return nil
}

// readRules returns the rules that nodes must get for a workload or namespace, or nil.
func readRules(snap *reconcile.Snapshot, ref api.Ref) *api.Access {
	access := readDeclared(snap, ref)
	open := listOpenPorts(snap, ref)

	if access.From == nil && len(open) > 0 {
		if inherited := readDeclared(snap, netpolicy.NamespaceOf(ref)).From; netpolicy.HasPublished(inherited) {
			access.From = inherited
		}
	}

	access.From = netpolicy.ExpandPublished(access.From, open)
	if !access.HasRules() {
		return nil
	}

	return &access
}

// readDeclared returns the lists of a workload, or those that a namespace has for its workloads.
func readDeclared(snap *reconcile.Snapshot, ref api.Ref) api.Access {
	switch o := snap.Find(ref).(type) {
	case *api.App:
		return api.Deref(o.Spec.Access)
	case *api.Job:
		return api.Deref(o.Spec.Access)
	case *api.Namespace:
		return api.Deref(netpolicy.DefaultsOf(o.EnforcedSpec(hasOneNamespace(snap))))
	}

	return api.Access{}
}

// readPublished returns the group with the rules of a workload or namespace.
// Of the groups of one owner, only the first (number 0) has the rules.
func readPublished(snap *reconcile.Snapshot, ref api.Ref) api.AccessGroupSpec {
	return api.Deref(reconcile.Get(snap, api.AccessGroups, namespaceOf(ref), groupName(ref, 0))).Spec
}

// ReadTarget returns an app with the published list that applies to its clients.
func ReadTarget(snap *reconcile.Snapshot, app api.Ref) api.EndpointsTarget {
	rules := readPublished(snap, app)

	// Only a missing list falls back to the default of the namespace. An empty one refuses all clients.
	if netpolicy.From.Entries(rules.Access) == nil {
		rules = readPublished(snap, netpolicy.NamespaceOf(app))
	}

	target := api.EndpointsTarget{
		App:   app.Name,
		From:  netpolicy.From.Entries(rules.Access),
		Bound: netpolicy.From.Entries(rules.Bound),
	}

	// A route is published, so its own rules decide about its clients, within the bound.
	if netpolicy.HasPublished(target.From) {
		target.From = target.Bound
	}

	return target
}

// isEmptied reports whether a namespace is being deleted and has no pods. It cannot be removed
// while it contains the group with its rules.
func isEmptied(snap *reconcile.Snapshot, namespace string) bool {
	return isDeleting(snap, namespace) && len(reconcile.List(snap, api.Pods, namespace)) == 0
}

func isDeleting(snap *reconcile.Snapshot, namespace string) bool {
	ns := reconcile.Get(snap, api.Namespaces, "", namespace)
	return ns != nil && ns.Meta.IsDeleting()
}
