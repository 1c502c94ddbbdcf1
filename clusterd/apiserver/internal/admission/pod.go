package admission

import (
	"fmt"
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

var podRules = Rules{
	prepare:     copyPod,
	admit:       admitPod,
	partVerbs:   map[string]api.Verb{"move": api.VerbMove},
	admitReport: admitBounded(admitPodStatus),
	checkStatus: checkPhaseChange,
	release:     releasePod,
	canSkipMark: true, // a pod that no node runs is removed at once, without first being marked as deleting
	EncodeBrief: encodeBriefPod,
	BriefDoc: "brief: return only what an overview of many pods needs: name, namespace, uid, created_at, app, job, " +
		"node, revision, phase, ready, reason, the reason of fatal, restarts, and the sums of the requested " +
		"cpu, memory and devices.",
}

// copyPod returns a write with its own pod, because admission changes the pod, and the write may be planned again.
func copyPod(_ *Txn, _ *state.Object, in *Write) (*Write, error) {
	in = new(*in)
	in.Typed = new(*in.Typed.(*api.Pod))

	return in, nil
}

// admitPod checks and completes the write of a pod. old is the stored version, or nil for a new pod. o is the encoded
// version that will be stored, so a step that changes the decoded pod must change o, too.
func admitPod(t *Txn, old, o *state.Object, in *Write) error {
	pod := in.Typed.(*api.Pod)
	if old == nil {
		o.Pod = pod // only an optimization: it spares the cache from decoding the new pod
	}

	// Controllers create pods from templates that were checked, but the namespace may have lost privileges
	// since. As in Kubernetes, that applies to new pods, and running ones stay. A user's write comes from no checked
	// template, so it is checked even if it is an update.
	if old == nil || t.By.Role == state.RoleUser {
		if err := applyNamespaceRules(t, o, pod); err != nil {
			return err
		}
	}

	if err := recordPodPolicy(t, old, o, pod); err != nil {
		return err
	}

	// The lender is another pod whose reserved CPU and memory this one borrows. Only the scheduler may set it.
	if err := checkLenderUnchanged(old, pod); err != nil {
		return err
	}

	if err := checkPlacement(t, old, o, pod); err != nil {
		return err
	}

	if old != nil { // the other steps apply to new pods
		return keepVolumeIDs(old, o, pod)
	}

	if err := markRestricted(t, o, pod); err != nil {
		return err
	}

	if err := setDefaultPullSecret(t, o, pod); err != nil {
		return err
	}

	if err := checkContentsExist(t, pod); err != nil {
		return err
	}

	return chargePod(t, o, pod)
}

// applyNamespaceRules gives a pod the bounds of its namespace, and refuses what that does not allow.
func applyNamespaceRules(t *Txn, o *state.Object, pod *api.Pod) error {
	// applyPodBounds refuses a priority or limit above the namespace's bounds. A dry run records that and goes on,
	// because the same apply may raise them.
	if err := t.postponeBlocked(applyPodBounds(t, o, pod)); err != nil {
		return err
	}

	return checkPodPolicy(t, pod.Ref(), pod.Spec.PodTemplate)
}

// releasePod frees the resources of a removed pod for the following writes of the transaction.
func releasePod(t *Txn, old *state.Object, _ api.Any) error {
	// The load of a node is its load in the snapshot plus t.boundLoad, so subtract what the snapshot counts for the
	// pod. Do that only once, even if the transaction creates and removes another pod with the same name.
	if pod := t.Snapshot().Get(old.Key).NodeLoad(); pod.Node != "" && !t.removedPods[old.Key] {
		t.removedPods[old.Key] = true
		t.boundLoad[pod.Node] = t.boundLoad[pod.Node].Minus(pod.Load)
	}

	return nil
}

// setDefaultPullSecret gives a new pod without pull_secret the default pull secret of its namespace.
// This is not part of the spec of apps and jobs, so that a change of the default replaces no
// pods. Without the secret, the pod is refused, and its controller tries again.
func setDefaultPullSecret(t *Txn, o *state.Object, pod *api.Pod) error {
	if pod.Spec.PullSecret != "" || pod.Spec.Pull == api.PullNever {
		return nil
	}

	ns, err := readNamespace(t, pod.Meta.Namespace)
	if err != nil {
		return err
	}

	name := api.Deref(ns.Defaults).PullSecret
	if name == "" {
		return nil
	}

	versions, err := listSecretVersions(t, pod.Meta.Namespace, name)
	if err != nil {
		return err
	}

	// This template resolves only the pull secret, so the pod keeps the versions of its other configs and secrets. It
	// has Memory because ResolveContents also checks the secret's size against a budget that depends on it.
	onlyPull := api.PodTemplate{Container: api.Container{Memory: pod.Spec.Memory}, PullSecret: name}
	resolved := api.ResolveContents(onlyPull, func([]api.ContentUse) []api.ContentCandidate { return versions })
	hasRegistry := slices.ContainsFunc(versions, func(v api.ContentCandidate) bool {
		return v.Hash == resolved.Contents["secret/"+name] && slices.Contains(v.Keys, api.PullRegistryKey)
	})

	problem := ""
	switch {
	case resolved.Missing != nil:
		problem = resolved.Missing.Message + " in the defaults of namespace " + pod.Meta.Namespace
	case !hasRegistry:
		problem = describeMissingRegistry(name, pod.Meta.Namespace)
	}

	if problem != "" {
		e := state.Conflict(api.Conflict, pod.Ref(), "needs the default pull secret of namespace %s",
			pod.Meta.Namespace).BlockedBy(api.BlockedMissing, api.Secrets.Ref(pod.Meta.Namespace, name))
		e.Fields = api.Errors{{Path: api.DefaultPullSecretPath, Message: problem}}

		return e
	}

	contents := maps.Clone(pod.Spec.Contents)
	if contents == nil {
		contents = map[string]string{}
	}

	maps.Copy(contents, resolved.Contents)

	pod.Spec.PullSecret = name
	pod.Spec.Contents = contents
	o.Spec = state.Marshal(pod.Spec)

	return nil
}

// describeMissingRegistry returns why a secret cannot be the default pull secret of a namespace. The
// default applies to all images, and without the key every registry would get the credentials.
func describeMissingRegistry(secret, namespace string) string {
	return fmt.Sprintf(
		"secret %s has no key registry, which names the only registry that gets the credentials, "+
			"such as registry.example.com; add the key, or correct pull_secret in the defaults of namespace %s",
		secret, namespace,
	)
}

// chargePod checks the quota for a new pod. A charge is the quota that an object uses.
//
// The owner of a pod, its app or job, was charged in advance for a number of pods of a certain size. A pod within that
// number and size is always admitted, so an app can replace failed pods even in a namespace that is above its quota.
// Any other pod may raise the charge of its owner, and the quota must allow that increase.
func chargePod(t *Txn, o *state.Object, pod *api.Pod) error {
	key := ""
	switch {
	case pod.Spec.App != "":
		key = state.Apps.Key(pod.Meta.Namespace, pod.Spec.App)
	case pod.Spec.Job != "":
		key = state.Jobs.Key(pod.Meta.Namespace, pod.Spec.Job)
	case pod.Spec.OneOff != nil:
		return chargeOneOff(t, o, pod)
	default:
		// There is no owner to charge. That is why users cannot write pods in a namespace with a quota (decision 17).
		return nil
	}

	// The snapshot may be older than the owner. That does not bypass the quota: Read makes the commit fail if the owner
	// exists by then.
	owner := t.Read(key)
	if owner == nil {
		return nil
	}

	ns, err := readNamespace(t, pod.Meta.Namespace)
	if err != nil || ns.Quota == nil {
		return err
	}

	o.SetCharge(pod)

	exceedsCount, err := countNewPod(t, owner)
	if err != nil {
		return err
	}

	if !exceedsCount && isCoveredBy(owner, o) {
		t.createdPods[key] = t.createdPods[key].Plus(o.Charge)
		return nil
	}

	r := quotaRequest{
		key:    key,
		before: currentCharge(t, owner),
		field:  func(string) string { return api.QuotaPath },
		perPod: o.Charge,
	}

	// currentCharge includes t.createdPods, so before is the owner's charge without this pod, and after with it.
	t.createdPods[key] = t.createdPods[key].Plus(o.Charge)
	r.after = currentCharge(t, owner)

	return checkQuota(t, o.Ref(), r)
}

// countNewPod counts a new pod of an app or job. It reports whether the owner then has more pods than it was charged
// for, not counting those that are free of charge. That happens in a rollout that starts several surge pods at once.
func countNewPod(t *Txn, owner *state.Object) (exceedsCount bool, err error) {
	// Jobs and per_node apps declare no fixed number of pods, so each of their pods is checked.
	if owner.Elastic {
		return true, nil
	}

	app, err := state.View[*api.App](owner)
	if err != nil {
		return false, err
	}

	// The existing pods are counted only once, because a transaction may create many pods of one app.
	if t.appPods[owner.Key] == 0 {
		t.appPods[owner.Key] = sumPodCharges(t, owner)[api.QuotaReplicas]
	}

	t.appPods[owner.Key]++

	// One surge pod is free, so that a full namespace can still roll out (decision 17).
	free := int64(1)
	if !app.Status.Rollout.HeldSince.IsZero() {
		free++ // a canary may be held for days, and must not block a drain
	}

	return t.appPods[owner.Key] > owner.Charge[api.QuotaReplicas]+free, nil
}

// isCoveredBy reports whether a pod is no larger than those for which its owner was charged. Counting pods is not
// enough: after a failed rollout and during a canary, an app gets pods of an earlier spec, which may be much larger.
func isCoveredBy(owner, pod *state.Object) bool {
	pods := owner.Charge[api.QuotaReplicas]
	if pods == 0 {
		return false
	}

	for _, r := range []api.Resource{api.QuotaCPU, api.QuotaMemory, api.QuotaStorage, api.QuotaDevices} {
		if pod.Charge[r] > owner.Charge[r]/pods {
			return false
		}
	}

	// The quota also limits the bytes of stored objects. The factor 2 is a rough allowance for the fields that a pod
	// adds to its template. A larger pod is not refused here, but checked against the quota.
	return len(pod.Spec) <= 2*len(owner.Effective)
}

// sumPodCharges returns the quota that the pods and the status of an app or job use. It includes the pods that the
// transaction creates.
func sumPodCharges(t *Txn, o *state.Object) api.Charge {
	live := t.createdPods[o.Key]

	workload := t.rulesOf(o.Kind).workload
	if workload == nil {
		return live
	}

	// The status of o stores its earlier specs, so it counts against the quota of stored bytes, as its pods do.
	live[api.QuotaObjectBytes] += int64(len(o.Status))

	t.Snapshot().EachWhereIn(state.Pods, o.Meta.Namespace, workload.podIndex, o.Meta.Name, func(p *state.Object) bool {
		if !t.IsRemoved(p.Key) {
			live = live.Plus(getPodCharge(p))
		}

		return true
	})

	return live
}

// getPodCharge returns the quota that a stored pod uses. One that has ended only takes space in the store.
func getPodCharge(pod *state.Object) api.Charge {
	if hasEnded := pod.Load.Pods == 0; hasEnded {
		return api.Charge{api.QuotaObjectBytes: pod.Charge[api.QuotaObjectBytes]}
	}

	return pod.Charge
}
