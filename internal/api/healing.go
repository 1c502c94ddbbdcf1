package api

import "time"

// CannotHealPart is the part of the status of apps and jobs that has a HealingProblem.
const CannotHealPart = "cannot_heal"

// HealingProblem is why the next pod of an app or job would not start until a person changes something. Nodes that
// are full, cordoned, drained or down are no such cause.
type HealingProblem struct {
	Reason  Reason    `json:"reason" doc:"Type of the cause: refused, quota, files_too_large, missing_config, missing_secret or unschedulable."`
	Message string    `json:"message" doc:"The cause for people."`
	Since   time.Time `json:"since" doc:"When the cluster found the problem."`
}

// NeedsNewPods reports whether a job will run again without a change: by its schedule, or on request.
func (s JobSpec) NeedsNewPods() bool { return s.Schedule != "" || Deref(s.Suspend) }
