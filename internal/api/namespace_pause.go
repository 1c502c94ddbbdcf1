package api

import (
	"slices"
	"time"
)

// A paused namespace runs no apps and starts no jobs (decision 138). That is unrelated to RolloutPaused, the phase of
// one rollout that has failed.

// ReasonPaused is the reason of an app, job, skipped run, service or route whose namespace is paused.
const ReasonPaused Reason = "paused"

// NamespaceIntent has the requests of users about a namespace that do not change its spec.
type NamespaceIntent struct {
	Paused bool `json:"paused,omitempty" doc:"The apps of the namespace must stop, and no job or one-off command may start. Writing it needs the verb pause."`
}

// PausePhase is how far a namespace has followed NamespaceIntent.Paused. It is empty while the namespace runs.
type PausePhase string

// The phases of a pause.
const (
	Pausing  PausePhase = "pausing"
	Paused   PausePhase = "paused"
	Resuming PausePhase = "resuming"
)

// NamespacePause is the state of a namespace's pause. The namespace controller writes it.
type NamespacePause struct {
	Phase   PausePhase `json:"phase,omitempty" doc:"Missing while the namespace runs." enum:"pausing,paused,resuming"`
	Since   time.Time  `json:"since,omitzero" doc:"When the phase began."`
	Running []string   `json:"running,omitempty" doc:"Only with a phase: the apps that may have pods, sorted. All others are paused, except CSI drivers."`
	Message string     `json:"message,omitempty" doc:"What the phase waits for, or which apps keep running."`
	Failure string     `json:"failure,omitempty" doc:"Why an app does not come back after a resume. It stays until the next pause."`
}

// Stops reports whether an app of the namespace must have no pods now.
func (p NamespacePause) Stops(app string) bool {
	_, isRunning := slices.BinarySearch(p.Running, app)
	return p.Phase != "" && !isRunning
}

// SkipsSchedules reports whether scheduled runs are skipped: from the request to pause until the apps are back.
func (s NamespaceStatus) SkipsSchedules() bool { return s.Intent.Paused || s.Pause.Phase != "" }

// AppPause is the state of an app whose namespace is paused or resumed.
type AppPause struct {
	Since     time.Time `json:"since,omitzero" doc:"Since when the app is paused. Its pods stop, and changes wait for the resume."`
	ResumedAt time.Time `json:"resumed_at,omitzero" doc:"When its pause has ended. Missing again once its pods are ready, have failed, or update.deadline has passed."`
}

// IsPaused reports whether the app has no pods because its namespace is paused.
func (s *AppStatus) IsPaused() bool { return !s.Pause.Since.IsZero() }

// IsResuming reports whether the app is starting its pods after a pause.
func (s *AppStatus) IsResuming() bool { return !s.Pause.ResumedAt.IsZero() }

// ResumeCommand returns the command that ends the pause of a namespace.
func ResumeCommand(namespace string) string { return "clusterd resume " + namespace }

// DescribePause returns that an object is paused, and the way out, as a clause without its subject.
func DescribePause(namespace string) string {
	return "paused with namespace " + namespace + "; to resume it: " + ResumeCommand(namespace)
}
