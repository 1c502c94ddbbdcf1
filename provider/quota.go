package provider

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// The cluster checks each planned write alone, against the current quota and usage. It knows
// neither the other changes of the plan nor a namespace that the plan creates. So the provider
// sums what the plan requests in each namespace, and warns at the resource that exceeds the
// quota.

// namespaceUsage is the usage of a namespace with the planned changes.
type namespaceUsage struct {
	planned  bool // the plan creates or changes the namespace
	isNew    bool // the plan creates the namespace
	quota    api.Quota
	defaults *api.Defaults
	used     api.Charge // before the planned changes

	mu   sync.Mutex
	adds map[string]api.Charge // planned changes by object
}

// findNamespace returns a namespace that exists or that the plan creates, and nil otherwise.
func (c *cluster) findNamespace(ctx context.Context, name string) (*namespaceUsage, error) {
	if s, ok := c.namespaces.Load(name); ok {
		return s.(*namespaceUsage), nil
	}

	n, err := client.Of(c.client, api.Namespaces).Get(ctx, "", name)
	switch {
	case api.Is(err, api.NotFound):
		return nil, nil
	case err != nil:
		return nil, err
	}

	s, _ := c.namespaces.LoadOrStore(name, newNamespaceUsage(n.Spec, n.Status.Used.Charge()))

	return s.(*namespaceUsage), nil
}

func newNamespaceUsage(spec api.NamespaceSpec, used api.Charge) *namespaceUsage {
	return &namespaceUsage{
		quota:    api.Deref(spec.Quota),
		defaults: spec.Defaults,
		used:     used,
		adds:     map[string]api.Charge{},
	}
}

// recordNamespace records that the plan creates or changes a namespace.
func (c *cluster) recordNamespace(ctx context.Context, name string, spec api.NamespaceSpec, fresh bool) {
	var used api.Charge
	if !fresh {
		if n, err := getCache(c, api.Namespaces, "").get(ctx, name); err == nil {
			used = n.Status.Used.Charge()
		}
	}

	s := newNamespaceUsage(spec, used)
	s.planned = true
	s.isNew = fresh
	c.namespaces.Store(name, s)
}

// add records what the plan of an object requests, and returns the effect of all planned
// changes on the quota.
func (u *namespaceUsage) add(object string, c api.Charge) []api.QuotaEffect {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.adds, object)

	before := u.used
	for _, name := range slices.Sorted(maps.Keys(u.adds)) {
		before = before.Plus(u.adds[name])
	}

	u.adds[object] = c

	return u.quota.Effect(before, before.Plus(c))
}

// computeCharge returns what a spec requests of a quota, and a function that returns the field
// which requests a resource. The function is nil if the kind has no quota.
func computeCharge(spec any, d *api.Defaults) (api.Charge, func(resource string) string) {
	switch s := spec.(type) {
	case *api.AppSpec:
		return api.Clone(*s).In(d).WithDefaults().Charge(), s.QuotaField
	case *api.JobSpec:
		return api.Clone(*s).In(d).WithDefaults().Charge(), s.QuotaField
	case *api.VolumeSpec:
		return s.WithDefaults().Charge(), s.QuotaField
	}

	return api.Charge{}, nil
}

// checkQuota warns if the planned changes exceed a quota. It ignores objects whose requests are
// not known yet.
func checkQuota[O api.Any](
	ctx context.Context,
	r *kindResource[O],
	in *namespaceUsage,
	o O,
	unknown []path.Path,
	diags *diag.Diagnostics,
) {
	meta := o.GetMeta()

	is, field := computeCharge(o.GetSpec(), in.defaults)
	if field == nil || in.quota == (api.Quota{}) || slices.ContainsFunc(unknown, affectsQuota) {
		return
	}

	if !in.isNew { // the object may exist: subtract its current usage
		switch live, err := getCache(r.cluster, r.kind, meta.Namespace).get(ctx, meta.Name); {
		case err == nil:
			was, _ := computeCharge(live.GetEffective(), nil)
			is = is.Minus(was)
		case !api.Is(err, api.NotFound):
			return
		}
	}

	for _, e := range in.add(r.kind.Name+" "+meta.Name, is) {
		if e.Exceeded {
			diags.AddAttributeWarning(toVisiblePath(r.toAttributePath(field(e.Resource))), "This plan exceeds the quota of namespace "+
				meta.Namespace,
				"With this change, the namespace would use "+e.After+" of "+e.Limit+" "+e.Resource+
					", so the cluster will reject the last changes of this plan. Request less, or increase quota."+
					e.Resource+" of the namespace.")
		}
	}
}

// affectsQuota reports whether the attribute at p determines what an object requests of a quota.
func affectsQuota(p path.Path) bool {
	top, _ := p.Steps()[0].(path.PathStepAttributeName)

	return slices.Contains(
		[]string{
			"replicas", "scale", "per_node", "completions", "parallelism", "cpu", "memory", "sidecars", "init", "size",
		},
		string(top),
	)
}
