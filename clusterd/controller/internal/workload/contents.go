package workload

import (
	"context"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/reconcile"
)

// ByContent is the name of the cache index that finds apps, jobs and pods by the configs and
// secrets that they use, such as config/web.
const ByContent = "content"

// ByRefusal is the name of the cache index that finds apps and jobs by the reason why the API
// refuses their pods.
const ByRefusal = "refusal"

// ListRefusal returns the value of an app or job for the index ByRefusal.
func ListRefusal(refused *api.Cause) []string {
	if refused == nil {
		return nil
	}

	return []string{string(refused.Reason)}
}

// ContentGrace is how long a rollout or run waits for a config or secret that does not exist. The
// same terraform apply may be about to create it.
const ContentGrace = 10 * time.Second

// NewResolver returns a function that finds the versions of configs and secrets for the pods of a
// template. Unless the template names one, it prefers the declared version. If that lacks a key which
// the template needs, it tries the versions in used, in their order, and then the version at which the
// config or secret was deleted.
func NewResolver(
	caches *reconcile.Caches, namespace string, used []map[string]string,
) func(api.PodTemplate) api.ResolvedContents {
	candidates := func(of string) (out []api.ContentCandidate) {
		if declared := declaredVersion(caches, namespace, of); declared.Hash != "" {
			out = append(out, declared)
		}

		for _, contents := range used {
			if v := caches.Contents.Get(namespace, api.ContentName(of, contents[of])); v != nil {
				out = append(out, v.Spec.Candidate())
			}
		}

		if v := DeletedVersion(caches.Contents.By("of", namespace, of)); v != nil {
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

			if v := caches.Contents.Get(namespace, api.ContentName(of, named)); v != nil {
				return []api.ContentCandidate{v.Spec.Candidate()}
			}

			return nil
		})
	}
}

// declaredVersion returns the current version of a config or secret. Its hash is "" if it does not
// exist.
func declaredVersion(caches *reconcile.Caches, namespace, of string) api.ContentCandidate {
	ref := api.ContentRef(namespace, of)
	if ref.Kind == api.Configs.Name {
		if c := caches.Configs.Get(namespace, ref.Name); c != nil {
			declared := c.Spec.Content(of).Candidate()
			declared.Declared = true

			return declared
		}

		return api.ContentCandidate{}
	}

	s := caches.Secrets.Get(namespace, ref.Name)
	if s == nil {
		return api.ContentCandidate{}
	}

	declared := api.ContentCandidate{Hash: s.Spec.Hash, Declared: true}
	if v := caches.Contents.Get(namespace, api.ContentName(of, s.Spec.Hash)); v != nil {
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

// AwaitContents waits until the caches have the configs and secrets whose current version the template
// uses. Each cache follows the cluster independently, so without it a rollout or run could miss a
// version that the user wrote before requesting it.
func AwaitContents(ctx context.Context, caches *reconcile.Caches, namespace string, t api.PodTemplate) error {
	followed := map[api.Ref]bool{}
	for _, use := range t.ContentUses() {
		if use.Version == "" {
			followed[api.ContentRef(namespace, use.Of)] = true
		}
	}

	for ref := range followed {
		waitFor := caches.Configs.WaitForObject
		if ref.Kind == api.Secrets.Name {
			waitFor = caches.Secrets.WaitForObject
		}

		if err := waitFor(ctx, namespace, ref.Name); err != nil {
			return err
		}
	}

	return nil
}

// CheckVersionsCached returns batch.ErrStale if the cache does not have a version yet that the template
// needs: one that it names and that exists, or the current one of a secret, whose keys are then unknown.
func CheckVersionsCached(
	ctx context.Context, c *client.Client, caches *reconcile.Caches, namespace string, t api.PodTemplate,
) error {
	isCached := func(of, hash string) bool { return caches.Contents.Get(namespace, api.ContentName(of, hash)) != nil }

	for _, use := range t.ContentUses() {
		if use.Version == "" {
			declared := declaredVersion(caches, namespace, use.Of)
			if declared.Hash != "" && declared.Keys == nil && !isCached(use.Of, declared.Hash) {
				return batch.ErrStale
			}

			continue
		}

		if !isCached(use.Of, use.Version) {
			return batch.CheckAbsent(ctx, client.Of(c, api.Contents), namespace, api.ContentName(use.Of, use.Version))
		}
	}

	return nil
}

// ListRouteContents returns the secrets and configs that a route may use, each once.
func ListRouteContents(r *api.Route) (contents []string) {
	if name := api.Deref(r.Effective.TLS).Secret; name != "" {
		contents = append(contents, "secret/"+name)
	}

	for _, use := range r.Effective.TrustUses() {
		contents = append(contents, use.Sources()...)
	}

	slices.Sort(contents)

	return slices.Compact(contents)
}
