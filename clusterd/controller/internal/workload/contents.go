package workload

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ContentGrace is how long a rollout or run waits for a config or secret that does not exist. The
// same terraform apply may be about to create it.
const ContentGrace = 10 * time.Second

// NewResolver returns a function that finds the versions of configs and secrets for the pods of a
// template. Unless the template names one, it prefers the declared version. If that lacks a key which
// the template needs, it tries the versions in used, in their order, and then the version at which the
// config or secret was deleted.
func NewResolver(
	snap *reconcile.Snapshot, namespace string, used []map[string]string,
) func(api.PodTemplate) api.ResolvedContents {
	candidates := func(of string) (out []api.ContentCandidate) {
		if declared := declaredVersion(snap, namespace, of); declared.Hash != "" {
			out = append(out, declared)
		}

		for _, contents := range used {
			if v := reconcile.Get(snap, api.Contents, namespace, api.ContentName(of, contents[of])); v != nil {
				out = append(out, v.Spec.Candidate())
			}
		}

		if v := DeletedVersion(reconcile.By(snap, api.Contents, "of", namespace, of)); v != nil {
			out = append(out, v.Spec.Candidate())
		}

		return out
	}

	return func(t api.PodTemplate) api.ResolvedContents {
		return api.ResolveContents(t, func(of string) []api.ContentCandidate {
			named := t.NamedVersion(of)
			if named == "" {
				return candidates(of)
			}

			if v := reconcile.Get(snap, api.Contents, namespace, api.ContentName(of, named)); v != nil {
				return []api.ContentCandidate{v.Spec.Candidate()}
			}

			return nil
		})
	}
}

// declaredVersion returns the current version of a config or secret. Its hash is "" if it does not
// exist.
func declaredVersion(snap *reconcile.Snapshot, namespace, of string) api.ContentCandidate {
	ref := api.ContentRef(namespace, of)
	if ref.Kind == api.Configs.Name {
		if c := reconcile.Get(snap, api.Configs, namespace, ref.Name); c != nil {
			declared := c.Spec.Content(of).Candidate()
			declared.Declared = true

			return declared
		}

		return api.ContentCandidate{}
	}

	s := reconcile.Get(snap, api.Secrets, namespace, ref.Name)
	if s == nil {
		return api.ContentCandidate{}
	}

	declared := api.ContentCandidate{Hash: s.Spec.Hash, Declared: true}
	if v := reconcile.Get(snap, api.Contents, namespace, api.ContentName(of, s.Spec.Hash)); v != nil {
		declared.Keys = v.Spec.Keys
		declared.BinaryKeys = v.Spec.BinaryKeys
	}

	return declared
}

// DeletedVersion returns the version at which a config or secret was last deleted, or nil.
func DeletedVersion(versions []*api.Content) (last *api.Content) {
	for _, v := range versions {
		at := v.Status.DeletedAt
		if at.IsZero() {
			continue
		}

		if last == nil || at.After(last.Status.DeletedAt) {
			last = v
		}
	}

	return last
}
