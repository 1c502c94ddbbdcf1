package admission

import (
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A proposal is a change that is applied only to a copy of the state, to find out what it would break (decision 112).

// BeginProposal returns a transaction for changes that are only judged. It must not be committed, and asks no registry.
// A rejection that a change of another object (its blocker) could resolve does not fail a write, and is collected in
// t.Blocked instead.
func (a *Admission) BeginProposal(snap *state.Snapshot, by state.Caller) *Txn {
	t := a.Begin(snap, by)
	t.isDryRun = true
	t.IsPlan = true
	t.Digests.NoQueries = true

	return t
}

// ProposeDeletion stages what is left once an object is deleted, without regard to obstacles: the same apply may
// remove them first. A node stays as drained and being deleted, because its volumes can still move.
func ProposeDeletion(t *Txn, k *state.Kind, ref api.Ref) error {
	old := t.Read(k.Key(ref.Namespace, ref.Name))

	action := auth.Action{Verb: api.VerbDelete, Kind: k, Namespace: ref.Namespace, Name: ref.Name, Object: old}
	if err := authorizeDeletion(t, action); err != nil || old == nil {
		return err
	}

	switch k {
	case state.Nodes:
		node := state.View[*api.Node](old)

		// Any non-nil Drain drains the node. A drain that is already declared keeps its settings.
		drained := node.Effective
		drained.Drain = new(api.Deref(drained.Drain))

		o := old.Copy()
		o.Spec = state.Marshal(drained)
		o.Effective = state.Marshal(drained.WithDefaults())
		_, err := MarkDeleted(t, o)

		return err
	case state.Namespaces:
		// The default namespace is reset instead of deleted, but only for the Terraform resource that manages it. The
		// claim identifies that resource, so passing the object's own claim acts in its name.
		if isKept, err := keepDefaultNamespace(t, old, Deletion{Claim: &old.Meta.Claim}); isKept {
			return err
		}

		for _, contained := range state.Kinds {
			if contained.Namespaced() {
				t.Snapshot().Each(contained.Prefix(ref.Name), "", func(o *state.Object) bool {
					t.Remove(o.Key)
					return true
				})
			}
		}
	}

	t.Remove(old.Key)

	return releaseResources(t, old)
}

// PodChecker tells whether admission would accept the pods that controllers create in one state of the cluster.
type PodChecker struct {
	t    *Txn
	used map[string]api.Charge // by namespace; summing it for each job would be quadratic
}

// NewPodChecker returns a PodChecker for a snapshot.
func (a *Admission) NewPodChecker(snap *state.Snapshot) PodChecker {
	return PodChecker{t: a.Begin(snap, state.Caller{}), used: map[string]api.Charge{}}
}

// Check returns the rejections of a new pod of an app or job. Each has a blocker.
func (c PodChecker) Check(owner *state.Object, pod api.Pod) (rejections []*api.Error, err error) {
	t := c.t

	// With IsPlan, PostponeBlocked collects rejections in t.Blocked. The previous call has left its own there.
	t.IsPlan = true
	t.Blocked = nil

	o := &state.Object{Kind: state.Pods, Meta: &pod.Meta}

	if err := t.PostponeBlocked(ApplyNamespaceRules(t, o, &pod)); err != nil {
		return nil, err
	}

	if err := t.PostponeBlocked(SetDefaultPullSecret(t, o, &pod)); err != nil {
		return nil, err
	}

	// The quota never refuses the pods that their owner declares, see ChargePod. Only the pods of an elastic owner,
	// which is a job or a per_node app, may use more than it has been charged.
	ns := ReadNamespace(t, pod.Meta.Namespace)
	if ns.Quota == nil || !owner.Elastic {
		return t.Blocked, nil
	}

	o.SetCharge(&pod)

	// If the owner has a pod, the new one is its replacement. That includes a pod that still waits for its node, as
	// each does at the start of a run.
	others := SumPodCharges(t, owner)
	if others[api.QuotaReplicas] > 0 {
		others = others.Minus(o.Charge)
	}

	r := QuotaRequest{
		Before: owner.Charge.WithPods(others, owner.Elastic),
		After:  owner.Charge.WithPods(others.Plus(o.Charge), owner.Elastic),
		field:  func(string) string { return api.QuotaPath },
		PerPod: o.Charge,
	}

	used, isSummed := c.used[pod.Meta.Namespace]
	if !isSummed {
		// The empty key leaves no object out, so that all owners can share the sum.
		used = sumOtherCharges(t, pod.Meta.Namespace, "")
		c.used[pod.Meta.Namespace] = used
	}

	used = used.Minus(currentCharge(t, owner))
	r.images = r.planImageRoom(t, pod.Meta.Namespace, ns.Quota, used)

	err = t.PostponeBlocked(r.check(o.Ref(), ns.Quota, ns.PreviewOf, used))

	return t.Blocked, err
}
