package api

import "time"

// States of an explained object.
const (
	StateHealthy     = "healthy"
	StateDegraded    = "degraded"
	StateProgressing = "progressing"
	StateWaiting     = "waiting"
	StateFailing     = "failing"
	StatePaused      = "paused"
	StateEnded       = "ended"
	StateDeleting    = "deleting"
)

// Explanation is why an object is in its state: the response to GET …/{name}/why.
type Explanation struct {
	Object   Ref       `json:"object" doc:"The explained object."`
	State    string    `json:"state" doc:"The severity of its worst finding. healthy: it works as declared. degraded: it works only in part, or has lately hit a limit or crashed. progressing: it is being changed, without problems. waiting: something that it needs is missing. failing: it has a problem, or suffers from that of another object. paused: its namespace is paused. ended: a pod has ended well." enum:"healthy,degraded,progressing,waiting,failing,paused,ended,deleting"`
	Activity string    `json:"activity,omitempty" doc:"Only if it is degraded or failing: that it is also paused, in a rollout or run, or waits for a user." enum:"progressing,waiting,paused,ended,deleting"`
	Summary  string    `json:"summary" doc:"The state in one line."`
	Causes   []Finding `json:"causes,omitempty" doc:"What is wrong, the most severe first, at most 10."`
	Events   []Event   `json:"events,omitempty" doc:"Recent events of the object, newest last."`

	Requests *RecentRequests `json:"requests,omitempty" doc:"Only with the parameter requests, for a route or an app behind one: its requests of the last three minutes."`

	LoggedError *LoggedError `json:"logged_error,omitempty" doc:"Only with the parameter errors, and the permission to read logs: a recent error in the log of one pod."`
}

// LoggedError is an error that a program has logged. It may be unrelated to a fault.
type LoggedError struct {
	Pod     string    `json:"pod,omitempty" doc:"Pod whose main container has logged it."`
	At      time.Time `json:"at,omitzero" doc:"When it was logged."`
	Log     []string  `json:"log" doc:"Up to three lines, without the values of secrets."`
	Command string    `json:"command,omitempty" doc:"Command that prints the log around it."`
}
