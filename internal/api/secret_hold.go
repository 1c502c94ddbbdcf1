package api

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"
)

// ReleasedKey is the version of a secret that pods get for one key, if they name none. Only a key with an installer has
// one: a stateful app, or a job without a schedule, that names a version. The key is held while it has another
// value, so a write starts the hold. That is how a database gets a password before its clients, see decision 6.
type ReleasedKey struct {
	Key           string `json:"key" doc:"Key of the secret."`
	Version       string `json:"version" doc:"Version that pods get, unless they name one."`
	Installer     string `json:"installer" doc:"A job or stateful app that gets new versions first, such as job/db-setup."`
	FailedVersion string `json:"failed_version,omitempty" doc:"Later version with which such a job has failed. Stateful apps get it."`
}

// ListReleasedKeys returns the released keys of a secret with this status and these versions. A new secret continues
// with those of a deleted one, because terraform apply -replace is a rotation, too.
func (s VersionedStatus) ListReleasedKeys(versions []*Content) []ReleasedKey {
	if s.Hash == "" {
		return Deref(DeletedVersion(versions)).Status.Released
	}

	return s.Released
}

// SecretWait reports that an app or job does not get the current version of a secret, because a key is held.
type SecretWait struct {
	Name    string    `json:"name" doc:"Name of the secret."`
	Version string    `json:"version" doc:"Its current version."`
	Since   time.Time `json:"since" doc:"When that was written."`
	Awaits  string    `json:"awaits" doc:"A job or stateful app that gets the version first, such as job/db-setup."`
}

// Describe returns what the app or job waits for, as a sentence without its subject.
func (w SecretWait) Describe() string {
	return fmt.Sprintf("keeps the previous version of secret %s until %s has run with the new one", w.Name, w.Awaits)
}

// SecretWaits has the waits of an app or job by secret, such as secret/db.
type SecretWaits map[string]SecretWait

// List returns the waits, sorted by secret.
func (w SecretWaits) List() (waits []SecretWait) {
	for _, of := range sortedKeys(w) {
		waits = append(waits, w[of])
	}

	return waits
}

// Hold has the versions of a secret from which pods get held keys, by key. They get all other keys from the current
// version. A pod has only one version, so the API server stores one for each Hold with exactly these values.
type Hold map[string]string

// maxInstallerHolds bounds the versions that the holds of one secret add to the store.
const maxInstallerHolds = 4

// ListHolds returns the holds that pods may need while a secret has the current version: that of most pods, that of
// stateful apps, and those of installers, which get their own keys first. They may be equal, or empty.
func ListHolds(released []ReleasedKey, current string) []Hold {
	common, stateful := Hold{}, Hold{}

	var installers []string

	for _, r := range released {
		if r.Version == current {
			continue
		}

		common[r.Key] = r.Version
		stateful[r.Key] = cmp.Or(r.FailedVersion, r.Version)

		if !slices.Contains(installers, r.Installer) && len(installers) < maxInstallerHolds {
			installers = append(installers, r.Installer)
		}
	}

	holds := []Hold{common, stateful}

	for _, installer := range installers {
		hold := maps.Clone(common)

		for _, r := range released {
			if r.Installer == installer {
				delete(hold, r.Key)
			}
		}

		holds = append(holds, hold)
	}

	return holds
}

// Select returns the first candidate from which pods with these uses get the held keys as released, and all others as
// they are in the current version. read returns a version by its hash.
func (h Hold) Select(
	current ContentCandidate, uses []ContentUse, candidates []ContentCandidate, read func(string) ContentCandidate,
) (selected ContentCandidate, exists bool) {
	isMounted := slices.ContainsFunc(uses, func(u ContentUse) bool { return u.Key == "" })
	wanted := map[string]string{}

	for _, key := range current.Keys {
		if !isMounted && !slices.ContainsFunc(uses, func(u ContentUse) bool { return u.Key == key }) {
			continue
		}

		wanted[key] = current.VersionOfKey(key)

		if hash := h[key]; hash != "" {
			if released := read(hash); slices.Contains(released.Keys, key) {
				wanted[key] = released.VersionOfKey(key)
			}
		}
	}

	i := slices.IndexFunc(candidates, func(c ContentCandidate) bool {
		for key, version := range wanted {
			if c.VersionOfKey(key) != version {
				return false
			}
		}

		hasRemovedKey := isMounted && len(c.Keys) != len(wanted)

		return !hasRemovedKey && c.findUnsatisfied(uses) == nil && c.HasVersions(uses...)
	})
	if i < 0 {
		return selected, false
	}

	return candidates[i], true
}
