package api

import (
	"slices"
	"strings"
	"time"
)

// Finding is one result of the diagnosis of an object. clusterd why, clusterd status, notifications, the console and
// a failed apply all select from the same findings.
type Finding struct {
	Object Ref `json:"object" doc:"The object that the finding concerns."`

	Cause // the reason, the message and the evidence

	RootCause Reason    `json:"cause,omitempty" doc:"Only for a problem: type of its cause, such as crash_loop, if that is known."`
	Severity  string    `json:"severity,omitempty" doc:"The state that it gives the object. A notice changes no state. In an explanation, that is the state of the explained object." enum:"notice,progressing,waiting,paused,degraded,failing"`
	Since     time.Time `json:"since,omitzero" doc:"When it began, if that is known."`
	Detail    string    `json:"detail,omitempty" doc:"Only for a problem: its cause for people. Unlike the message of a problem, it may quote a workload, so notifications leave it out."`

	Advice

	CoveredBy FindingID `json:"covered_by,omitzero" doc:"The problem under which the status of the cluster reports this finding."`
}

// SeverityNotice is the lowest severity. The others are the states of objects.
const SeverityNotice = "notice"

// FindingID identifies a problem. An object has at most one with each reason.
type FindingID struct {
	Object Ref    `json:"object" doc:"Object that has the problem."`
	Reason Reason `json:"reason" doc:"Type of the problem."`
}

// ID returns what identifies a problem.
func (f Finding) ID() FindingID { return FindingID{Object: f.Object, Reason: f.Reason} }

// Redact returns the part of a problem that has no text from workloads, nodes or other services, and so may leave the
// cluster. It names the fields that stay, so that a new one is hidden by default.
func (f Finding) Redact() Finding {
	return Finding{Object: f.Object, Reason: f.Reason, RootCause: f.RootCause, Since: f.Since, Message: f.Message}
}

// Advice is the way out of a finding.
type Advice struct {
	Fix     string   `json:"fix,omitempty" doc:"The way out for people."`
	Actions []Action `json:"actions,omitempty" doc:"The operations that the fix names, the recommended one first."`
}

// Action is an operation on an object.
type Action struct {
	Operation string   `json:"operation" doc:"Subcommand of clusterd, such as rollout undo, job run or logs."`
	Object    Ref      `json:"object" doc:"Its object."`
	Args      []string `json:"args,omitempty" doc:"Its flags, with their values."`
}

// String returns the command that carries out the action. It always names the namespace, because the reader's shell
// may have another default.
func (a Action) String() string {
	kind := strings.ToLower(a.Object.Kind)
	words := []string{"clusterd", a.Operation, kind + "/" + a.Object.Name}

	// Commands such as "job run" and "resume" take only one kind.
	if strings.HasPrefix(a.Operation, kind+" ") || a.Object.Kind == Namespaces.Name {
		words[2] = a.Object.Name
	}

	if a.Object.Namespace != "" {
		words = append(words, "-n", a.Object.Namespace)
	}

	return strings.Join(slices.Concat(words, a.Args), " ")
}
