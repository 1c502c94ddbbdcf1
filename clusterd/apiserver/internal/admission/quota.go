package admission

import (
	"fmt"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The quota of a namespace is checked in the transaction of each write that increases its
// use. The use is computed from the objects each time, because a stored counter could drift.
// Such writes also write a guard key of the namespace, so two concurrent writes cannot exceed
// the quota together. Writes that do not increase the use always pass, even if the quota was
// lowered below the current use.

// quotaRequest is a change of the quota that one app, job or volume uses.
type quotaRequest struct {
	namespace     string
	key           string // of the app, job or volume
	before, after api.Charge
	field         func(resource string) string // path of the field that requests a resource
	pod           api.PodTemplate              // template of its pods, for messages
}

// chargeSpec computes the quota that the spec of o uses, and checks it.
func chargeSpec(t *Txn, old, o *state.Object, typed api.Any) error {
	charge, elastic, ok := state.DeclaredCharge(typed)
	if !ok {
		return nil
	}

	o.Charge = charge
	o.Elastic = elastic

	r := quotaRequest{namespace: o.Meta.Namespace, key: o.Key, after: charge}
	if old != nil {
		r.before = old.Charge
	}

	switch v := typed.(type) {
	case *api.App:
		r.field = v.Spec.QuotaField
		r.pod = v.Effective.PodTemplate
	case *api.Job:
		r.field = v.Spec.QuotaField
		r.pod = v.Effective.PodTemplate
	case *api.Volume:
		r.field = v.Spec.QuotaField
	}

	return checkQuota(t, o.Ref(), r)
}

// chargePod checks the quota for a new pod whose app or job may have more pods than it
// declares, such as an app with per_node.
func chargePod(t *Txn, o *state.Object, pod *api.Pod) error {
	key := ""
	switch {
	case pod.Spec.App != "":
		key = state.Apps.Key(pod.Meta.Namespace, pod.Spec.App)
	case pod.Spec.Job != "":
		key = state.Jobs.Key(pod.Meta.Namespace, pod.Spec.Job)
	default:
		return nil
	}

	owner := t.Read(key) // nil if the snapshot is older than the owner
	if owner == nil || !owner.Elastic {
		return nil
	}

	r := quotaRequest{
		namespace: pod.Meta.Namespace,
		key:       key,
		before:    currentCharge(t, owner),
		field:     func(string) string { return api.QuotaPath },
		pod:       pod.Spec.PodTemplate,
	}

	t.createdPods[key] = t.createdPods[key].Plus(pod.Spec.Charge())
	r.after = currentCharge(t, owner)

	return checkQuota(t, o.Ref(), r)
}

// checkQuota returns an error about ref if the quota of the namespace does not allow r.
func checkQuota(t *Txn, ref api.Ref, r quotaRequest) error {
	if !r.after.Exceeds(r.before) {
		return nil
	}

	ns, err := readNamespace(t, r.namespace)
	if err != nil || ns.Quota == nil {
		return err
	}

	t.WriteGuard(quotaGuard(r.namespace))

	if fields := r.compare(*ns.Quota, sumOtherCharges(t, r.namespace, r.key)); fields != nil {
		e := state.Conflict(api.Conflict, ref, "exceeds the quota of namespace %s", r.namespace)
		e.Fields = fields

		return e
	}

	return nil
}

func quotaGuard(namespace string) string { return state.GuardPrefix + "quota/" + namespace }

// compare returns an error for each resource of which r requests more than is left. others is
// the use by all other objects of the namespace.
func (r quotaRequest) compare(quota api.Quota, others api.Charge) (errs api.Errors) {
	for _, resource := range listLimitedResources(quota, r.pod) {
		after := resource.amount(r.after)
		left := resource.limit - resource.amount(others)

		if after <= resource.amount(r.before) || after <= left {
			continue
		}

		request := fmt.Sprintf("requests %s %s", resource.format(after), resource.unit)
		if resource.perPod != "" {
			request = fmt.Sprintf("%d pods with %s %s request %s",
				r.after.Replicas, resource.perPod, resource.unit, resource.format(after))
		}

		errs.Addf(r.field(resource.name),
			"%s, but namespace %s has only %s of %s %s left: request less, or raise quota.%s of the namespace",
			request, r.namespace, resource.format(max(left, 0)), resource.format(resource.limit), resource.unit,
			resource.name)
	}

	return errs
}

// quotaResource is a resource that a quota can limit.
type quotaResource struct {
	name      string // field of the quota
	isLimited bool
	limit     int64
	amount    func(api.Charge) int64
	format    func(int64) string
	unit      string
	perPod    string // what each pod requests; "" if the request does not depend on that
}

// listLimitedResources returns the resources that a quota limits, for an object with such pods.
func listLimitedResources(quota api.Quota, pod api.PodTemplate) []quotaResource {
	cpu, memory := pod.Requests()
	all := []quotaResource{
		{
			name:      "cpu",
			isLimited: quota.CPU != "",
			limit:     quota.CPU.Milli(),
			amount:    func(c api.Charge) int64 { return c.CPU },
			format:    api.Cores,
			unit:      "cpu",
			perPod:    api.Cores(cpu),
		},
		{
			name:      "memory",
			isLimited: quota.Memory != "",
			limit:     quota.Memory.Bytes(),
			amount:    func(c api.Charge) int64 { return c.Memory },
			format:    api.Size,
			unit:      "memory",
			perPod:    api.Size(memory),
		},
		{
			name:      "replicas",
			isLimited: quota.Replicas != nil,
			limit:     int64(api.Deref(quota.Replicas)),
			amount:    func(c api.Charge) int64 { return c.Replicas },
			format:    formatCount,
			unit:      "pods",
		},
		{
			name:      "volumes",
			isLimited: quota.Volumes != nil,
			limit:     int64(api.Deref(quota.Volumes)),
			amount:    func(c api.Charge) int64 { return c.Volumes },
			format:    formatCount,
			unit:      "volumes",
		},
		{
			name:      "storage",
			isLimited: quota.Storage != "",
			limit:     quota.Storage.Bytes(),
			amount:    func(c api.Charge) int64 { return c.Storage },
			format:    api.Size,
			unit:      "storage",
		},
	}

	return slices.DeleteFunc(all, func(r quotaResource) bool { return !r.isLimited })
}

func formatCount(n int64) string { return fmt.Sprint(n) }

// sumOtherCharges returns the quota that the objects of a namespace use after the transaction,
// without the object at key.
func sumOtherCharges(t *Txn, namespace, key string) (sum api.Charge) {
	add := func(o *state.Object) {
		if o != nil && o.Key != key {
			sum = sum.Plus(currentCharge(t, o))
		}
	}

	for _, charged := range state.Charged {
		t.Snapshot().Each(charged.Kind.Prefix(namespace), "", func(o *state.Object) bool {
			add(t.Peek(o.Key))
			return true
		})

		for _, o := range t.Staged {
			isInNamespace := o != nil && o.Kind == charged.Kind && o.Meta.Namespace == namespace
			if isInNamespace && t.Snapshot().Get(o.Key) == nil { // the transaction creates it
				add(o)
			}
		}
	}

	return sum
}

// currentCharge returns the quota that an object uses: what it declares, or what its pods
// request if that is more.
func currentCharge(t *Txn, o *state.Object) api.Charge {
	if !o.Elastic {
		return o.Charge
	}

	running := t.createdPods[o.Key]
	for _, charged := range state.Charged {
		if charged.Kind != o.Kind {
			continue
		}

		t.Snapshot().EachWhere(state.Pods, charged.Index, o.Meta.Name, func(p *state.Object) bool {
			if p.Meta.Namespace == o.Meta.Namespace && p.Load.Pods > 0 && !t.IsRemoved(p.Key) {
				running = running.Plus(api.Charge{CPU: p.Load.CPU, Memory: p.Load.Memory, Replicas: 1})
			}

			return true
		})
	}

	return o.Charge.Max(running)
}

// ComputeQuotaEffect returns how a write changes the use of its namespace's quota, even if the
// quota does not allow it. The result is nil without a quota. old is the previous version of
// the object, or nil.
func ComputeQuotaEffect(t *Txn, in *Write, old *state.Object) ([]api.QuotaEffect, error) {
	ns, err := readNamespace(t, in.Meta.Namespace)
	if err != nil || ns.Quota == nil {
		return nil, err
	}

	o := &state.Object{Key: in.Kind.Key(in.Meta.Namespace, in.Meta.Name), Kind: in.Kind, Meta: &in.Meta, Spec: in.Spec}

	typed, err := o.Typed()
	if err != nil {
		return nil, err
	}

	if err := applyNamespaceDefaults(t, o, typed); err != nil {
		return nil, err
	}

	o.Charge, o.Elastic, _ = state.DeclaredCharge(typed)

	others := sumOtherCharges(t, in.Meta.Namespace, o.Key)
	before := others
	if old != nil {
		before = others.Plus(currentCharge(t, old))
	}

	return ns.Quota.Effect(before, others.Plus(currentCharge(t, o))), nil
}
