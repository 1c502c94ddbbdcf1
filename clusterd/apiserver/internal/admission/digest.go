package admission

import (
	"cmp"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// When the spec of an app or job is written, the tags of its images are resolved to digests.
//
// An image reference that the object already had keeps its digest, so a tag that moved does not
// start a rollout. ResolveImages overrides this. A new reference gets its digest from the first
// of these sources:
//  1. the last plan of this object, see planneddigest.go
//  2. the image that a user loaded on nodes
//  3. the registry
//
// Registries are not queried while a transaction is planned. Instead, the transaction fails with
// errDigestsMissing, the registries are queried, and the transaction is planned again, see
// Controller.withDigests. An image whose digest is still unknown is stored without one, and each
// node resolves it.

// ImageDigests contains the image digests that a transaction uses, by image reference.
type ImageDigests struct {
	results digestResults // of the registries
	missing []digestQuery
	// NoQueries disables queries to registries, for dry runs that do not need digests.
	NoQueries bool

	PlannedAt  time.Time               // when the digests in Resolved were resolved
	Resolved   map[string]string       // digests of references that are new in the object
	Changed    map[string]string       // current digests of tags that moved after they were planned
	Unresolved map[string]DigestResult // why references have no digest
}

// errDigestsMissing ends the planning of a transaction until registries have been queried.
var errDigestsMissing = errors.New("image digests must be queried first")

// pinImages adds digests to the images in the effective spec of an app or job. old is the
// previous version of the object, or nil.
func pinImages(t *Txn, old *state.Object, in *Write) error {
	switch v := in.Typed.(type) {
	case *api.App:
		digests, err := resolveDigests(t, old, in, v.Effective.PodTemplate)
		v.Effective = v.Effective.Pinned(digests)

		return err
	case *api.Job:
		digests, err := resolveDigests(t, old, in, v.Effective.PodTemplate)
		v.Effective = v.Effective.Pinned(digests)

		return err
	}

	return nil
}

// resolveDigests returns the digests of a template's images by reference.
func resolveDigests(t *Txn, old *state.Object, in *Write, template api.PodTemplate) (map[string]string, error) {
	references := template.Floating()
	switch {
	case in.RestoreRollout != 0:
		return readRolloutDigests(old, in)
	case len(references) == 0:
		return nil, nil
	}

	digests := map[string]string{}
	planned := PlannedDigests{}
	if !in.ResolveImages {
		if old != nil {
			declared, effective, err := ReadPodTemplates(old)
			if err != nil {
				return nil, err
			}

			digests = api.DigestsOf(declared, effective)
			// If the template stays the same, images without a digest keep none: adding one
			// would replace all pods.
			unresolved := effective.Floating()
			isNew := func(ref string) bool { return digests[ref] == "" && !slices.Contains(unresolved, ref) }
			if !slices.ContainsFunc(references, isNew) &&
				state.SameJSON(state.Marshal(effective), state.Marshal(template.Pinned(digests))) {
				return digests, nil
			}
		}

		var err error
		if planned, err = takePlannedDigests(t, in.Ref()); err != nil {
			return nil, err
		}
	}

	ns, err := readNamespace(t, in.Ref().Namespace)
	if err != nil {
		return nil, err
	}

	query := digestQuery{namespace: in.Ref().Namespace, pullAuth: template.PullAuth}
	if query.pullAuth == "" {
		query.pullAuth = api.Deref(ns.Defaults).PullAuth
		query.isDefault = true
	}

	d := &t.Digests
	d.PlannedAt = t.Now

	d.Resolved = map[string]string{}
	d.Changed = map[string]string{}
	d.Unresolved = map[string]DigestResult{}
	for _, ref := range references {
		if digests[ref] != "" {
			continue
		}

		query.reference = ref
		current := lookUpDigest(t, query, template.Pull)
		switch digest := cmp.Or(planned.Images[ref], current.digest); {
		case digest != "":
			digests[ref] = digest
			d.Resolved[ref] = digest
		case current.Err != nil:
			d.Unresolved[ref] = current
		}

		if planned.Images[ref] != "" {
			d.PlannedAt = planned.At
			if current.digest != "" && current.digest != planned.Images[ref] {
				d.Changed[ref] = current.digest
			}
		}
	}

	if len(d.missing) > 0 {
		return nil, errDigestsMissing
	}

	if in.ResolveImages {
		for _, ref := range references {
			if d.Resolved[ref] == "" { // the digests that are in use are better than none
				return nil, newUnresolvedError(in.Ref(), ref, d.Unresolved[ref])
			}
		}
	}

	return digests, nil
}

// newUnresolvedError returns the error for a reference that was to be resolved again.
func newUnresolvedError(ref api.Ref, image string, result DigestResult) error {
	cause := result.Err
	if cause == nil {
		cause = errors.New("no node has it loaded, and the cluster does not query its registry")
	}

	return state.Conflict(api.Precondition, ref, "cannot resolve the digest of image %s: %v", image, cause)
}

// readRolloutDigests returns the image digests of an earlier rollout that is restored.
func readRolloutDigests(old *state.Object, in *Write) (map[string]string, error) {
	if old != nil {
		typed, err := old.Typed()
		if err != nil {
			return nil, err
		}

		if app, ok := typed.(*api.App); ok {
			for _, r := range append([]api.Rollout{app.Status.Rollout}, app.Status.History...) {
				if r.Number == in.RestoreRollout {
					return r.Images, nil
				}
			}
		}
	}

	return nil, state.Conflict(api.Precondition, in.Ref(), "has no rollout %d in its history", in.RestoreRollout)
}

// lookUpDigest returns the digest of an image that is loaded on nodes, or the result of its
// registry. If the registry has not been queried yet, it adds q to the missing queries.
func lookUpDigest(t *Txn, q digestQuery, pull string) DigestResult {
	if r, err := api.ParseImage(q.reference); err == nil {
		if o := t.Peek(state.Images.Key("", api.ImageName(r.String()))); o != nil {
			var loaded api.ImageSpec
			if json.Unmarshal(o.Spec, &loaded) == nil && loaded.Reference == r.String() && len(loaded.Nodes) > 0 {
				return DigestResult{digest: loaded.Digest}
			}
		}
	}

	if t.Controller.Registry == nil || t.Digests.NoQueries || pull == api.PullNever {
		return DigestResult{}
	}

	result, ok := t.Digests.results[q]
	if !ok && !slices.Contains(t.Digests.missing, q) {
		t.Digests.missing = append(t.Digests.missing, q)
	}

	return result
}

// ReadPodTemplates returns the pod templates of the spec and of the effective spec of an app or
// job. They are empty for other kinds.
func ReadPodTemplates(o *state.Object) (declared, effective api.PodTemplate, err error) {
	typed, err := o.Typed()
	if err != nil {
		return declared, effective, err
	}

	switch v := typed.(type) {
	case *api.App:
		return v.Spec.PodTemplate, v.Effective.PodTemplate, nil
	case *api.Job:
		return v.Spec.PodTemplate, v.Effective.PodTemplate, nil
	}

	return declared, effective, nil
}
