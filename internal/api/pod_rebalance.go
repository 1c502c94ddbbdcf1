package api

import (
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// Move requests that a pod is replaced on another node. Users write it to the pod's status at
// the sub-path move. The request expires after MoveTimeout.
type Move struct {
	At  time.Time `json:"at,omitzero" doc:"When the move was requested."`
	Why string    `json:"why,omitempty" doc:"Why the move was requested."`
}

// IsPending reports whether the move is requested and has not expired. m may be nil.
func (m *Move) IsPending(now time.Time) bool { return m != nil && clock.Since(m.At, now) < MoveTimeout }

// MoveTimeout is the time after which a requested move expires. The pod then stays where it is.
const MoveTimeout = 10 * time.Minute

// Rebalance is the response to POST /v1/rebalance: pods to move, so that apps are spread again
// and the fullest nodes get less load. Each pod stops when its replacement is ready, as in a
// drain.
type Rebalance struct {
	Moves   []PodMove `json:"moves" doc:"Pods to move."`
	Before  int       `json:"before" doc:"Reserved share of the fullest node in percent, for cpu or memory, whichever is higher."`
	After   int       `json:"after" doc:"The same after the moves."`
	Message string    `json:"message,omitempty" doc:"Why there are no more moves."`
}

// PodMove is a pod that should move to another node.
type PodMove struct {
	Namespace string `json:"namespace"`
	Pod       string `json:"pod"`
	UID       string `json:"uid"`
	From      string `json:"from" doc:"Current node."`
	To        string `json:"to" doc:"Node on which the scheduler would place the replacement now."`
	Resource  string `json:"resource" enum:"cpu,memory" doc:"Resource of which the current node has the least left."`
	Before    int    `json:"before" doc:"Share of that resource that is reserved on the current node, in percent."`
	After     int    `json:"after" doc:"The same without the pod."`
	Why       string `json:"why" doc:"Why the pod should move."`
}

func (m PodMove) String() string {
	return fmt.Sprintf("~ %s/%s  %s -> %s  (%s)", m.Namespace, m.Pod, m.From, m.To, m.Why)
}
