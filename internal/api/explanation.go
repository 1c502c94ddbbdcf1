package api

import "time"

// States of an explained object.
const (
	StateHealthy     = "healthy"
	StateProgressing = "progressing"
	StateWaiting     = "waiting"
	StateFailing     = "failing"
	StateEnded       = "ended"
	StateDeleting    = "deleting"
)

// Explanation is why an object is in its state: the response to GET …/{name}/why.
type Explanation struct {
	Object  Ref           `json:"object" doc:"The explained object."`
	State   string        `json:"state" doc:"healthy: it works as declared. progressing: it is being changed, without problems. waiting: something that it needs is missing. failing: it does not work as declared." enum:"healthy,progressing,waiting,failing,ended,deleting"`
	Summary string        `json:"summary" doc:"The state in one line."`
	Causes  []ObjectCause `json:"causes,omitempty" doc:"What is wrong, the most severe first, at most 10."`
	Events  []Event       `json:"events,omitempty" doc:"Recent events of the object, newest last."`

	Requests *RecentRequests `json:"requests,omitempty" doc:"Only with the parameter requests, for a route or an app behind one: its requests of the last three minutes."`
}

// ObjectCause is a cause, the object that it concerns, and how to fix it.
type ObjectCause struct {
	Object Ref `json:"object" doc:"The object that the cause concerns."`
	Cause
	Since time.Time `json:"since,omitzero" doc:"When the problem began."`
	Fix   string    `json:"fix,omitempty" doc:"How to fix it."`
}
