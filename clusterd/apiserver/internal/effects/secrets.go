package effects

import (
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
)

// secretUse is a reference from an object, its user, to a secret. Pods can fall back on the last version of a deleted
// secret. These users always read the current version, so they break at once.
type secretUse struct {
	user    api.Ref
	secret  api.Ref
	keys    []string // that it reads; one that was missing before a change is no new fault
	summary string   // what happens without them
}

// findLostSecrets returns the volumes, drivers and settings of the cluster that lack one of the secrets, or a key.
func (v view) findLostSecrets(secrets map[api.Ref]bool) (faults []fault) {
	if len(secrets) == 0 {
		return nil
	}

	var namespaces []string
	for secret := range secrets {
		namespaces = append(namespaces, secret.Namespace)
	}

	for _, use := range v.listSecretUses(namespaces) {
		// A user that is being deleted has nothing left to break.
		if !secrets[use.secret] || !isStaying(v.getStored(use.user)) {
			continue
		}

		add := func(key, problem string) {
			id := use.secret.Namespace + "/" + use.secret.Name
			faults = append(faults, fault{
				faultKey: faultKey{object: use.user, effect: api.EffectSecretLost, detail: id + "/" + key},
				summary:  use.summary,
				message:  "secret " + id + " " + problem,
				remedies: v.listBackupSources(use.user),
			})
		}

		// A missing secret lacks all its keys, too. Faults are compared before and after a change, so a key that is
		// still missing once the secret is created does not count as new.
		secret := get(v, api.Secrets, use.secret.Namespace, use.secret.Name)
		if secret == nil {
			add("", "does not exist")
		}

		for _, key := range use.keys {
			if !slices.Contains(api.Deref(secret).Effective.Keys, key) {
				add(key, "has no key "+key)
			}
		}
	}

	return faults
}

// listSecretUses returns at least the uses of the secrets of some namespaces.
func (v view) listSecretUses(namespaces []string) (uses []secretUse) {
	add := func(user api.Ref, secret api.SecretRef, summary string, keys ...string) {
		ref := secret.Resolve(user.Namespace)
		uses = append(uses, secretUse{user: user, secret: ref, keys: keys, summary: summary})
	}

	for _, volume := range listUsers(v, api.Volumes, namespaces...) {
		ref := api.Volumes.Ref(volume.Meta.Namespace, volume.Meta.Name)

		if backup := volume.Effective.Backup; backup.IsEnabled() {
			add(ref, backup.Secret, "would get no more backups", backupKeys...)
		}

		if driver := volume.Effective.Driver; driver != nil {
			add(ref, api.SecretRef{Name: driver.Secret}, "could no longer be mounted")
		}
	}

	for _, app := range listUsers(v, api.Apps, namespaces...) {
		ref := api.Apps.Ref(app.Meta.Namespace, app.Meta.Name)
		add(ref, api.SecretRef{Name: api.Deref(app.Effective.Driver).Secret}, "could no longer mount volumes")
	}

	for _, n := range list(v, api.Notifications, "") {
		ref := api.Notifications.Ref("", n.Meta.Name)
		add(ref, n.Effective.URL.Secret, "would send no more alerts", api.SecretURLKey)
		add(ref, api.Deref(n.Effective.Heartbeat).Secret, "would send no more heartbeats", api.SecretURLKey)
	}

	for _, network := range list(v, api.Networks, "") {
		ref := api.Networks.Ref("", network.Meta.Name)
		zones := api.Deref(network.Effective.ACME).DNS

		for _, domain := range slices.Sorted(maps.Keys(zones)) {
			zone := zones[domain]
			add(ref, zone.Secret, "would get no more certificates for "+domain, zone.ListSecretKeys()...)
		}
	}

	return uses
}

// backupKeys are those of restic.SecretKeys whose removal breaks a backup. Not every secret has all of them, which is
// harmless: a key that was already missing before a change is not reported.
var backupKeys = []string{restic.PasswordKey, "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"}

// listBackupSources returns the namespace from which a volume inherits its backups, and the app that has created it.
// A change of these can avoid the fault. It returns nothing for other objects, and for a volume that inherits no
// backups because it declares its own or has none.
func (v view) listBackupSources(user api.Ref) (sources []api.Ref) {
	volume, isVolume := v.find(user).(*api.Volume)
	if !isVolume || volume.Spec.Backup != nil || !volume.Effective.Backup.IsEnabled() {
		return nil
	}

	sources = []api.Ref{api.Namespaces.Ref("", user.Namespace)}
	if app := api.AppOfVolume(&volume.Meta); app != "" {
		sources = append(sources, api.Apps.Ref(user.Namespace, app))
	}

	return sources
}
