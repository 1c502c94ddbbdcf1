package plan

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Plan is what the node does next about a pod, and the record that results from it.
type Plan struct {
	Steps  []Step
	Record Record
	Events []api.Event
	// RequeueAt is when to plan again if nothing happens before. Zero: never.
	RequeueAt time.Time
	// Finished is whether nothing of the pod is left on the node and the API server
	// has its final status. The node can forget it.
	Finished bool
}

// Action is what a step does. Its text is the symbol in a printed plan.
type Action string

const (
	CreateSandbox    Action = "+ sandbox"
	RemoveSandbox    Action = "- sandbox"
	ResetSandbox     Action = "~ sandbox" // the runtime forgets the pod; network and mounts stay
	PullImage        Action = "+ image"
	FillVolumes      Action = "+ files" // of mounts with from_image
	CreateContainer  Action = "+"
	StartContainer   Action = ">"
	SignalContainer  Action = "!"
	RemoveContainer  Action = "-"
	RunCheck         Action = "?"
	DrainConnections Action = "~ drain"
	RunPreStop       Action = "~ pre_stop"
)

// Step is one action of a plan.
type Step struct {
	Action    Action
	Container string
	Attempt   int
	Arg       string // image reference, signal or kind of health check
}

// IsAsync reports whether the step only begins something. Its result is observed later.
func (s Step) IsAsync() bool {
	switch s.Action {
	case PullImage, FillVolumes, RunCheck, DrainConnections, RunPreStop:
		return true
	}

	return false
}

// IsRecorded reports whether the plan's record already has the step as done. Such
// a record must be saved only after the step: an agent that dies in between then
// repeats the step.
func (s Step) IsRecorded() bool { return s.Action == SignalContainer }

func (s Step) String() string {
	switch s.Action {
	case CreateSandbox, RemoveSandbox, ResetSandbox, FillVolumes, DrainConnections, RunPreStop:
		return string(s.Action)
	case PullImage:
		return string(s.Action) + " " + s.Arg
	}

	return strings.TrimSpace(fmt.Sprintf("%s %s/%d %s", s.Action, s.Container, s.Attempt, s.Arg))
}

// Requeue makes the next plan due at t, unless it is due earlier.
func (p *Plan) Requeue(t time.Time) {
	if p.RequeueAt.IsZero() || t.Before(p.RequeueAt) {
		p.RequeueAt = t
	}
}

// String prints the plan like Terraform prints one. It has reasons instead of messages.
func (p Plan) String() string {
	var b strings.Builder
	for _, s := range p.Steps {
		fmt.Fprintln(&b, s)
	}

	st := p.Record.Status
	fmt.Fprintf(&b, "= %s", st.Phase)

	if st.Ready {
		b.WriteString(" ready")
	}

	if st.Reason != "" {
		fmt.Fprintf(&b, " (%s)", st.Reason)
	}

	b.WriteByte('\n')

	if f := st.Fatal; f != nil {
		fmt.Fprintf(&b, "fatal %s\n", f.Reason)
	}

	for _, e := range p.Events {
		fmt.Fprintf(&b, "event %s", e.Reason)

		if e.Count > 1 {
			fmt.Fprintf(&b, " ×%d", e.Count)
		}

		b.WriteByte('\n')
	}

	if p.Finished {
		b.WriteString("finished\n")
	}

	return b.String()
}

// LogLine returns the plan on one line, without its health checks, which recur
// every few seconds.
func (p Plan) LogLine() string {
	p.Steps = slices.DeleteFunc(slices.Clone(p.Steps), func(s Step) bool { return s.Action == RunCheck })
	return strings.ReplaceAll(strings.TrimSpace(p.String()), "\n", " | ")
}
