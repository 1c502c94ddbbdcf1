package admission

import (
	"fmt"
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
)

// No configuration has the values that the cluster has generated, or that a user has set beside Terraform. A database
// may depend on them for longer than their secret exists, so they are retained when they leave it, and a secret with
// the same name gets them back. A retained value ends when the secret has its key again, with whatever value.

// retainValues adds those values of a stored secret that Terraform cannot write again. Given values count only if the
// secret ends. secret may be nil.
func retainValues(t *Txn, r *Retained, secret *api.Secret, isEnding bool) error {
	if secret == nil {
		return nil
	}

	version, values, err := ReadContent(t, secret.Meta.Namespace, "secret/"+secret.Meta.Name, secret.Spec.Hash)
	if err != nil || version == nil {
		return err
	}

	// A secret that Terraform does not manage is deleted only by somebody who means its values.
	isManaged := secret.Meta.Claim != "" || api.IsProvider(t.By.Program)
	keepsGiven := isEnding && isManaged && !secret.Meta.EditedAt.IsZero()

	for key, value := range values {
		settings, isGenerated := version.Generate[key]
		if !isGenerated && !keepsGiven {
			continue
		}

		r.drop(key)
		r.Values[key] = value

		if isGenerated {
			if r.spec.Generate == nil {
				r.spec.Generate = map[string]api.Generate{}
			}

			r.spec.Generate[key] = settings
		}

		if slices.Contains(version.BinaryKeys, key) {
			r.spec.BinaryKeys = append(r.spec.BinaryKeys, key)
		}
	}

	slices.Sort(r.spec.BinaryKeys)

	return nil
}

// drop removes a retained value of a secret.
func (r *Retained) drop(key string) {
	delete(r.Values, key)
	delete(r.spec.Generate, key)
	r.spec.BinaryKeys = slices.DeleteFunc(r.spec.BinaryKeys, func(k string) bool { return k == key })
}

// retainDeletedSecret retains the values of a secret that is deleted, unless its namespace ends, too.
func retainDeletedSecret(t *Txn, ref api.Ref, secret *api.Secret) error {
	if ns := t.Read(state.Namespaces.Key("", ref.Namespace)); ns == nil || ns.Meta.IsDeleting() {
		return nil
	}

	retained, err := ReadRetained(t, ref)
	if err != nil {
		return err
	}

	if err := retainValues(t, retained, secret, true); err != nil {
		return err
	}

	return retained.Put(t)
}

// putRemaining stages what stays retained beside the new values of a secret. Together they must fit into one version,
// so that adding and removing keys cannot fill the store, and the deletion of the secret can retain all of them.
func (r *Retained) putRemaining(t *Txn, values map[string]string, binaryKeys []string) error {
	for key := range values {
		r.drop(key)
	}

	keys := len(values) + len(r.Values)
	bytes := api.MeasureValues(api.ContentSpec{BinaryKeys: binaryKeys}.SplitData(values)) +
		api.MeasureValues(r.spec.SplitData(r.Values))

	// The error has no sum of bytes, which would reveal the length of the retained values.
	isTooLarge := keys > api.MaxContentKeys || bytes > api.MaxContent
	if len(r.was) > 0 && len(r.Values) > 0 && isTooLarge {
		return state.InvalidField(r.owner, "spec",
			"must have at most %d keys and %d bytes together with the %d values that are retained of its earlier "+
				"keys: if no data needs those, run clusterd delete content %s -n %s",
			api.MaxContentKeys, api.MaxContent, len(r.Values), r.name, r.owner.Namespace)
	}

	return r.Put(t)
}

// markSetValues records that a secret has values from another program than Terraform, which retainValues reads. Other
// updates get EditedAt from ReplaceObject.
func markSetValues(t *Txn, old, o *state.Object, in *Write) error {
	secret := in.Typed.(*api.Secret)

	isSetByUser := t.By.Role == state.RoleUser && !api.IsProvider(t.By.Program)
	hasGiven := len(secret.Effective.Keys) > len(secret.Spec.Generate)

	if old == nil && hasGiven && (isSetByUser || in.hasRetainedValues) {
		o.Meta.EditedAt = t.Now
	}

	return nil
}

// checkRotations refuses another length or charset for a generated value, unless its version changes, too. Whoever only
// wants longer passwords does not expect to be locked out of a database. retained includes the generated values of the
// stored secret, and base is the version whose values the write keeps.
func checkRotations(ref api.Ref, spec api.SecretSpec, base *api.ContentSpec, retained *Retained) error {
	var errs api.Errors

	previous := api.Clone(api.SecretSpec{Generate: retained.spec.Generate}).WithDefaults().Generate

	for _, key := range slices.Sorted(maps.Keys(spec.Generate)) {
		is := spec.Generate[key]

		// A write that names an earlier version restores its value, and generates none.
		if kept, ok := base.Generate[key]; ok && kept.Same(is) {
			continue
		}

		was, exists := previous[key]
		if !exists || was.Same(is) || *was.Version != api.Deref(is.Version) {
			continue
		}

		keep := fmt.Sprintf("length = %d, charset = %q", *was.Length, was.Charset)
		if *was.Version != 0 {
			keep += fmt.Sprintf(", version = %d", *was.Version)
		}

		errs.Addf("spec."+api.FieldPath("generate", key),
			"another length or charset replaces the value, which a database may depend on. To keep it, set:"+
				"\n\n  %q = { %s }\n\nTo replace it, set in this entry:\n\n  version = %d\n\n"+
				"Until then, the value stays.",
			key, keep, *was.Version+1)
	}

	if len(errs) > 0 {
		return state.Invalid(ref, errs[:min(len(errs), api.MaxErrors)])
	}

	return nil
}

// checkBackupPassword refuses to begin generating the password of backups. They are needed when the cluster is lost,
// and it would have the only copy. retained includes the generated values of the stored secret.
func checkBackupPassword(ref api.Ref, spec api.SecretSpec, retained *Retained) error {
	_, isGenerated := spec.Generate[restic.PasswordKey]
	_, wasGenerated := retained.spec.Generate[restic.PasswordKey]

	if !isGenerated || wasGenerated {
		return nil
	}

	return state.InvalidField(ref, "spec."+api.FieldPath("generate", restic.PasswordKey),
		"cannot be generated, because nobody could read the backups after the loss of the cluster: "+
			"keep a password outside the cluster, remove this entry, and set data_wo = { %[1]s = var.backup_password } "+
			"or run clusterd secret set %[2]s %[1]s -n %[3]s", restic.PasswordKey, ref.Name, ref.Namespace)
}
