package admission

import (
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The quota of a namespace is checked in the transaction of each write that increases its
// use. The use is computed from the objects each time, because a stored counter could drift.
// Such writes also write a guard key of the namespace, so two concurrent writes cannot exceed
// the quota together. Writes that do not increase the use always pass, even if the quota was
// lowered below the current use.

// quotaRequest is a change of the quota that one object uses.
type quotaRequest struct {
	key           string // of the object
	before, after api.Charge
	field         func(resource string) string // path of the field that requests a resource
	perPod        api.Charge                   // of each of its pods, for messages
	surge         int                          // number of its pods that are charged for rollouts, for messages
}

// chargeSpec computes the quota that the spec and the labels of o use, and checks it. typed is o with its
// effective spec.
func chargeSpec(t *Txn, old, o *state.Object, typed api.Any) error {
	if o.Kind.Info.Derived {
		return checkDerivedWrite(t, o)
	}

	if !state.TakesQuota(o.Kind) {
		return nil
	}

	o.SetCharge(typed)

	ns, err := readNamespace(t, o.Meta.Namespace)
	if err != nil || ns.Quota == nil {
		return err
	}

	r := quotaRequest{
		key:   o.Key,
		after: o.Charge,
		field: func(resource string) string { return api.QuotaField(typed.GetSpec(), resource) },
	}
	if old != nil {
		r.before = old.Charge
	}

	switch v := typed.(type) {
	case *api.App:
		previous, err := state.View[*api.App](old)
		if err != nil {
			return err
		}

		r.before = addExpected(t, ns.Quota, previous, r.before)
		r.after = addExpected(t, ns.Quota, v, r.after)
		r.perPod = v.Effective.ChargePod()
		r.surge = v.Effective.CountChargedSurge()
	case *api.Job:
		r.perPod = v.Effective.ChargePod()
	}

	return checkQuota(t, o.Ref(), r)
}

// chargeLabels checks the quota for a write that keeps the spec of old.
func chargeLabels(t *Txn, old, o *state.Object) error {
	typed, err := o.View()
	if err != nil {
		return err
	}

	return chargeSpec(t, old, o, typed)
}

// checkDerivedWrite refuses that a user writes a pod or another derived object in a namespace with a quota.
// Such objects are charged through the object for which a controller writes them.
func checkDerivedWrite(t *Txn, o *state.Object) error {
	if t.By.Role != state.RoleUser || !o.Kind.Namespaced() {
		return nil
	}

	ns, err := readNamespace(t, o.Meta.Namespace)
	if err != nil || ns.Quota == nil {
		return err
	}

	return state.InvalidField(o.Ref(), "spec",
		"namespace %s has a quota, so only the cluster writes its %s: declare an app, job, service or config instead",
		o.Meta.Namespace, o.Kind.Info.Plural)
}

// addExpected returns the charge c of an app with what its controller will request next: the volumes of its
// ordinals, or the first pod with per_node. These are charged when they are created. Counting them before refuses
// the app, and so its plan, and not only a write in the middle of a rollout. app may be nil.
func addExpected(t *Txn, quota *api.Quota, app *api.App, c api.Charge) api.Charge {
	switch {
	case app == nil:
		return c
	case app.Effective.Elastic():
		return c.Max(app.Effective.ChargePod())
	case app.Effective.Stateful != nil:
		return c.Plus(chargeOrdinalVolumes(t, quota, app))
	}

	return c
}

// chargeOrdinalVolumes returns what the volumes of a stateful app will use in addition, once its controller has
// created and resized them.
func chargeOrdinalVolumes(t *Txn, quota *api.Quota, app *api.App) (sum api.Charge) {
	sizes := map[string]api.Memory{}
	app.Effective.EachMount(func(_, _ string, m api.Mount) {
		if m.Size.Bytes() > sizes[m.Volume].Bytes() {
			sizes[m.Volume] = m.Size
		}
	})

	namespace, _ := readNamespace(t, app.Meta.Namespace) // the quota is from it
	mostObjects := quota.Limit(api.QuotaObjects)
	for ordinal := range app.Effective.MostReplicas() {
		for name, size := range sizes {
			spec := api.VolumeSpec{Size: size, Backup: namespace.Backup}

			o := t.Peek(state.Volumes.Key(app.Meta.Namespace, api.VolumeOfOrdinal(name, ordinal)))
			if existing, _ := state.View[*api.Volume](o); existing != nil {
				spec.Backup = existing.Effective.Backup
			}

			missing := spec.Charge()
			missing[api.QuotaObjects] = 1

			if o != nil {
				missing = missing.Minus(o.Charge).Max(api.Charge{})
			}

			sum = sum.Plus(missing)
		}

		if sum[api.QuotaObjects] > mostObjects { // bounds the work for a hostile spec
			break
		}
	}

	return sum
}

// chargeContent checks the quota for a new version of the config or secret owner.
func chargeContent(t *Txn, owner api.Ref, o *state.Object, spec api.ContentSpec) error {
	o.SetCharge(&api.Content{Meta: *o.Meta, Spec: spec})

	return checkQuota(t, owner, quotaRequest{
		key:   o.Key,
		after: o.Charge,
		field: func(string) string { return "spec" },
	})
}

// chargePod checks the quota for a new pod that the charge of its app or job may not cover.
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
	if owner == nil {
		return nil
	}

	ns, err := readNamespace(t, pod.Meta.Namespace)
	if err != nil || ns.Quota == nil {
		return err
	}

	o.SetCharge(pod)

	isBeyond, err := countNewPod(t, owner)
	if err != nil {
		return err
	}

	if !isBeyond && isCoveredBy(owner, o) {
		t.createdPods[key] = t.createdPods[key].Plus(o.Charge)
		return nil
	}

	r := quotaRequest{
		key:    key,
		before: currentCharge(t, owner),
		field:  func(string) string { return api.QuotaPath },
		perPod: o.Charge,
	}

	t.createdPods[key] = t.createdPods[key].Plus(o.Charge)
	r.after = currentCharge(t, owner)

	return checkQuota(t, o.Ref(), r)
}

// countNewPod counts a new pod of an app. It returns whether the app then has more pods than its charge includes and
// are free, which a surge in percent allows.
func countNewPod(t *Txn, owner *state.Object) (isBeyond bool, err error) {
	if owner.Elastic {
		return true, nil
	}

	app, err := state.View[*api.App](owner)
	if err != nil {
		return false, err
	}

	if t.appPods[owner.Key] == 0 {
		t.appPods[owner.Key] = sumPodCharges(t, owner)[api.QuotaReplicas]
	}

	t.appPods[owner.Key]++

	free := int64(1)
	if !app.Status.Rollout.HeldSince.IsZero() {
		free++ // a canary may be held for days, and must not block a drain
	}

	return t.appPods[owner.Key] > owner.Charge[api.QuotaReplicas]+free, nil
}

// isCoveredBy reports whether a pod is one of those that its owner declares. After a failed rollout and during a
// canary, an app gets the declared number of pods of an earlier spec, which may be much larger.
func isCoveredBy(owner, pod *state.Object) bool {
	pods := owner.Charge[api.QuotaReplicas]
	if pods == 0 {
		return false
	}

	for _, r := range []api.Resource{api.QuotaCPU, api.QuotaMemory, api.QuotaStorage} {
		if pod.Charge[r] > owner.Charge[r]/pods {
			return false
		}
	}

	return len(pod.Spec) <= 2*len(owner.Effective) // a pod has a few more fields than its template
}

// checkQuota returns an error about ref if the quota of its namespace does not allow r.
func checkQuota(t *Txn, ref api.Ref, r quotaRequest) error {
	if !r.after.Exceeds(r.before) {
		return nil
	}

	ns, err := readNamespace(t, ref.Namespace)
	if err != nil || ns.Quota == nil {
		return err
	}

	t.WriteGuard(quotaGuard(ref.Namespace))

	if fields := r.compare(ref.Namespace, ns.Quota, sumOtherCharges(t, ref.Namespace, r.key)); fields != nil {
		e := state.Conflict(api.Conflict, ref, "exceeds the quota of namespace %s", ref.Namespace).
			BlockedBy(api.BlockedQuota, api.Namespaces.Ref("", ref.Namespace))
		e.Fields = fields

		return t.postponeBlocked(e)
	}

	return nil
}

func quotaGuard(namespace string) string { return state.GuardPrefix + "quota/" + namespace }

// compare returns an error for each resource of which r requests more than is left. others is
// the use by all other objects of the namespace.
func (r quotaRequest) compare(namespace string, quota *api.Quota, others api.Charge) (errs api.Errors) {
	for _, limit := range quota.Limits() {
		resource := limit.Resource
		left := limit.Amount - others[resource]

		if r.after[resource] <= max(r.before[resource], left) {
			continue
		}

		errs.Addf(r.field(resource.String()),
			"%s, but namespace %s has only %s of %s %s left: request less, or raise quota.%s of the namespace",
			r.describe(resource), namespace, resource.Format(max(left, 0)), resource.Format(limit.Amount),
			resource.Unit(), resource)
	}

	return errs
}

// describe returns how much of a resource r requests.
func (r quotaRequest) describe(resource api.Resource) string {
	amount := resource.Format(r.after[resource])

	text := fmt.Sprintf("requests %s %s", amount, resource.Unit())

	pods := r.after[api.QuotaReplicas]
	isOfContainers := resource == api.QuotaCPU || resource == api.QuotaMemory
	haveOneSize := r.after[resource] == pods*r.perPod[resource]

	if pods > 1 && isOfContainers && haveOneSize {
		text = fmt.Sprintf("%d pods with %s %s request %s",
			pods, resource.Format(r.perPod[resource]), resource.Unit(), amount)
	}

	if r.surge > 0 && r.perPod[resource] > 0 {
		text += fmt.Sprintf(" (update.surge or update.canary adds %d to the number of pods)", r.surge)
	}

	return text
}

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

// currentCharge returns the quota that an object uses: what it declares, or what it and its pods
// use if that is more.
func currentCharge(t *Txn, o *state.Object) api.Charge {
	return o.Charge.WithPods(sumPodCharges(t, o), o.Elastic)
}

// sumPodCharges returns the quota that the pods of an object use, including those that the transaction creates.
func sumPodCharges(t *Txn, o *state.Object) api.Charge {
	live := t.createdPods[o.Key]
	for _, charged := range state.Charged {
		if charged.Kind != o.Kind || charged.Index == "" {
			continue
		}

		live[api.QuotaObjectBytes] += int64(len(o.Status)) // it has earlier specs

		t.Snapshot().EachWhere(state.Pods, charged.Index, o.Meta.Name, func(p *state.Object) bool {
			switch {
			case p.Meta.Namespace != o.Meta.Namespace || t.IsRemoved(p.Key):
			case p.Load.Pods > 0:
				live = live.Plus(p.Charge)
			default: // it has ended
				live[api.QuotaObjectBytes] += p.Charge[api.QuotaObjectBytes]
			}

			return true
		})
	}

	return live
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

	o.SetCharge(typed)

	others := sumOtherCharges(t, in.Meta.Namespace, o.Key)
	before := others
	if old != nil {
		before = others.Plus(currentCharge(t, old))
	}

	own := o.Charge // the pods of an app follow its spec
	if o.Elastic {
		own = currentCharge(t, o)
	}

	if app, ok := typed.(*api.App); ok {
		own = addExpected(t, ns.Quota, app, own)
	}

	return ns.Quota.Effect(before, others.Plus(own)), nil
}
