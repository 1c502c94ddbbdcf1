package workloads

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// findNewPasswords returns an error for each variable, file or mount that gets another generated value of the same
// version, while the app keeps protected data. Such values stay with the name of their secret and key. After a rename,
// a database would keep its password while its clients get a new one. stored may be nil.
func findNewPasswords(t *admission.Txn, stored, app *api.App, mounts []dataMount) (errs api.Errors) {
	// A plan cannot tell, because the same apply may raise the version first.
	if stored == nil || t.IsPlan {
		return nil
	}

	kept := slices.IndexFunc(mounts, func(m dataMount) bool {
		return m.isProtected() && slices.Contains(stored.Effective.VolumeNames(1), m.Volume)
	})
	if kept < 0 {
		return nil
	}

	previous := map[string]api.ContentUse{}
	for _, use := range stored.Effective.ContentUses() {
		previous[use.At] = use
	}

	for _, is := range app.Effective.ContentUses() {
		was, existed := previous[is.At]
		if !existed || (was.Of == is.Of && was.Key == is.Key) {
			continue
		}

		before := readGenerated(t, app.Meta.Namespace, was.Of)
		after := readGenerated(t, app.Meta.Namespace, is.Of)

		for _, key := range slices.Sorted(maps.Keys(before)) {
			nextKey := cmp.Or(is.Key, key) // a mount has all keys, each under its own name
			next, isGenerated := after[nextKey]
			isUnrotated := isGenerated && api.Deref(next.Version) == api.Deref(before[key].Version)
			isDropped := (was.Key == "" || was.Key == key) && !usesValue(app, was.Of, key)

			if !isUnrotated || !isDropped || belongsToData(t, app.Meta.Namespace, is.Of, nextKey) {
				continue
			}

			errs.Addf("spec."+is.At, "the app would get another generated value, but its data in %s may depend on "+
				"the previous one. To get that back, keep the key %s and the name of its secret:%s"+
				"If the app accepts the new value, or the data is no longer needed, set in generate[%q] of %s:"+
				"\n\n  version = %d\n\nUntil then, the app stays as it is.",
				mounts[kept], key, formatLines(fmt.Sprintf("name = %q", api.ContentRef("", was.Of).Name)),
				nextKey, is.Noun(), api.Deref(next.Version)+1)

			break
		}
	}

	return errs
}

// isProtected reports whether the mount writes to protected data. clusterd unprotect does not count: users also run it
// to restore the data.
func (m dataMount) isProtected() bool {
	return !api.Deref(m.ReadOnly) && m.hasVolumeWithData() && api.HasDeletionProtection(m.volume)
}

// readGenerated returns the generated keys of a secret such as secret/db, with the retained ones: Terraform deletes a
// renamed secret before it changes the app. A config has none.
func readGenerated(t *admission.Txn, namespace, of string) map[string]api.Generate {
	name, isSecret := strings.CutPrefix(of, "secret/")
	if !isSecret {
		return nil
	}

	retainedName, _ := api.NewRetainedContent(api.Secrets.Ref(namespace, name))

	// An object that cannot be decoded is no reason to refuse the app.
	retained, _ := state.View[*api.Content](t.Peek(state.Contents.Key(namespace, retainedName)))
	secret, _ := state.View[*api.Secret](t.Peek(state.Secrets.Key(namespace, name)))

	generated := map[string]api.Generate{}
	maps.Copy(generated, api.Deref(retained).Spec.Generate)
	maps.Copy(generated, api.Deref(secret).Spec.Generate)

	return generated
}

func usesValue(app *api.App, of, key string) bool {
	hasKey := func(u api.ContentUse) bool { return u.Key == "" || u.Key == key }
	return slices.ContainsFunc(app.Effective.UsesOf(of), hasKey)
}

// belongsToData reports whether a stored app uses a value beside protected data. The value is then not new: a client
// with files of its own moves to another database, whose password must not be rotated for that.
func belongsToData(t *admission.Txn, namespace, of, key string) (isUsed bool) {
	t.Snapshot().Each(state.Apps.Prefix(namespace), "", func(o *state.Object) bool {
		if app, _ := state.View[*api.App](o); app != nil && usesValue(app, of, key) {
			mounts, _ := listDataMounts(t.Snapshot(), app) // without its volume, a mount is not protected
			isUsed = slices.ContainsFunc(mounts, dataMount.isProtected)
		}

		return !isUsed
	})

	return isUsed
}
