// Package workloads has the admission rules of apps and jobs, and the warnings and forecasts of their plans.
package workloads

import (
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A workload is an app or a job.

// admitPodTemplate applies the defaults and checks the bounds of a workload's namespace. It returns the digests of the
// images.
func admitPodTemplate(
	t *admission.Txn, old, o *state.Object, in *admission.Write,
) (digests map[string]string, err error) {
	ns := admission.ReadNamespace(t, o.Meta.Namespace)

	workload := t.RulesOf(o.Kind).Workload
	workload.ApplyDefaults(in.Typed, old, in, ns.Defaults)

	declared, effective := workload.GetTemplates(in.Typed)

	// In a plan, PostponeBlocked only records a rejection that another object can resolve, so the other checks run,
	// too.
	if err := t.PostponeBlocked(checkContentSizes(t, old, in.Ref(), effective)); err != nil {
		return nil, err
	}

	digests, err = admission.ResolveDigests(t, old, in, effective)
	if err != nil {
		return nil, err
	}

	if err := admission.RetainImages(t, o.Meta.Namespace, effective.Pinned(digests)); err != nil {
		return nil, err
	}

	// A plan only warns: the provider knows whether its apply would write the image.
	undone := findUndoneImages(t, old, declared, digests, in.Accepted...)
	if len(undone) > 0 && !t.IsPlan && in.RestoreRollout == 0 && t.By.Role == state.RoleUser {
		return nil, state.Invalid(in.Ref(), api.Errors{{Path: undone[0].Path, Message: undone[0].Message +
			" Deploy a repaired image. If this one was not at fault, return to it with clusterd rollout undo --to"}})
	}

	recordUndone(t, old, o, in, effective.Pinned(digests))

	c := admission.PolicyCheck{Namespace: o.Meta.Namespace, Allow: api.Deref(ns.Allow), HasQuota: ns.Quota != nil}

	// Only declared values are refused. Defaults above a bound are lowered in each pod, see bounds.go.
	return digests, t.PostponeBlocked(c.CheckBounds(o, &declared))
}

// restartWorkload sets the status field that makes the controller treat a replaced workload like a new one.
func restartWorkload(o *state.Object, value any, path ...string) (err error) {
	o.Status, err = admission.SetField(o.Status, value, path...)
	if err != nil {
		return fmt.Errorf("restart %s: %w", o.Ref(), err)
	}

	return nil
}
