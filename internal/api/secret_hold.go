package api

import (
	"fmt"
	"time"
)

// HeldSecret is a new version of a secret that an app does not get until a job or a stateful app has run with it.
// That is how a database gets a password before its clients, see decision 6.
type HeldSecret struct {
	Name    string    `json:"name" doc:"Name of the secret."`
	Version string    `json:"version" doc:"Its new version."`
	Since   time.Time `json:"since" doc:"When that was written."`
	Awaits  string    `json:"awaits" doc:"A job or stateful app that gets the version first, such as job/db-setup."`
}

// ContentName returns the secret as the contents of pods and rollouts name it, such as secret/db.
func (h HeldSecret) ContentName() string { return secretPrefix + h.Name }

// Describe returns what the app waits for, as a sentence without its subject.
func (h HeldSecret) Describe() string {
	return fmt.Sprintf("keeps the previous version of secret %s until %s has run with the new one", h.Name, h.Awaits)
}

// FindHeld returns the hold of a version of a secret such as secret/db, or nil.
func (s *AppStatus) FindHeld(of, version string) *HeldSecret {
	for _, held := range s.HeldSecrets {
		if held.ContentName() == of && held.Version == version {
			return &held
		}
	}

	return nil
}
