package admission

import (
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
)

// checkWorkloadPolicy is checkPodPolicy for an app or a job, which also has access rules.
func checkWorkloadPolicy(t *Txn, ref api.Ref, pod api.PodTemplate, access *api.Access) error {
	if err := t.postponeBlocked(checkPodPolicy(t, ref, pod)); err != nil || !access.HasRules() {
		return err
	}

	c, err := newPolicyCheck(t, ref.Namespace)
	if err != nil {
		return err
	}

	c.checkAccess(access)

	return c.err(ref)
}

// checkDefaultAccess refuses a namespace whose default rules exceed its own upper bound.
func checkDefaultAccess(namespace *api.Namespace) error {
	c := policyCheck{namespace: namespace.Meta.Name, allow: api.Deref(namespace.Spec.Allow)}
	c.checkAccess(namespace.Spec.Access)

	if c.errs != nil {
		return state.Invalid(namespace.Ref(), c.errs)
	}

	return nil
}

// checkAccess adds an error for each entry that allow.access does not cover.
func (c *policyCheck) checkAccess(access *api.Access) {
	for _, d := range netpolicy.Directions {
		bound := netpolicy.Parse(api.Namespaces.Ref("", c.namespace), d.Entries(c.allow.Access))

		for i, entry := range d.Entries(access) {
			// The validation of the spec reports entries that do not parse.
			if peer, err := api.ParsePeer(entry, c.namespace); err == nil && !bound.Covers(peer) {
				fix := fmt.Sprintf("add it to allow.access.%s of the namespace", d)

				// A preview inherits allow from its template namespace, so the fix belongs there.
				if c.template != "" {
					fix = d.DescribeTemplateFix(c.template, c.namespace, c.allow.Access, entry)
				}

				c.errs.AddNotAllowed(fmt.Sprintf("spec.access.%s[%d]", d, i), "this peer",
					"namespace %q does not allow the peer %q: remove it, or %s", c.namespace, entry, fix)
			}
		}
	}
}

// markRestricted marks a new pod to which access rules apply. Pods and rules reach a node
// separately, so the node could otherwise start the pod before it has the rules.
func markRestricted(t *Txn, o *state.Object, pod *api.Pod) error {
	// Pods with host_network cannot have access rules, and the defaults of the namespace do not apply to them.
	if api.Deref(pod.Spec.HostNetwork) {
		return nil
	}

	keys := []string{state.Namespaces.Key("", pod.Meta.Namespace)}

	switch of := api.WorkloadOf(pod); of.Kind {
	case api.Apps.Name:
		keys = append(keys, state.Apps.Key(of.Namespace, of.Name))
	case api.Jobs.Name:
		keys = append(keys, state.Jobs.Key(of.Namespace, of.Name))
	}

	for _, key := range keys {
		owner := t.Peek(key)
		if owner == nil {
			continue
		}

		typed, err := owner.Shared()
		if err != nil {
			return err
		}

		if hasAccessRules(typed) {
			pod.Spec.Restricted = true
			o.Spec = state.Marshal(pod.Spec)
			break
		}
	}

	return nil
}

func hasAccessRules(o api.Any) bool {
	switch o := o.(type) {
	case *api.App:
		return o.Effective.Access.HasRules()
	case *api.Job:
		return o.Effective.Access.HasRules()
	case *api.Namespace:
		return o.Effective.Access.HasRules() || api.Deref(o.Effective.Allow).Access.HasRules()
	}

	return false
}
