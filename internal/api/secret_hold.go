package api

import (
	"fmt"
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
