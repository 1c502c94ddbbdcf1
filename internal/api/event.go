package api

import (
	"cmp"
	"fmt"
	"strings"
	"time"
)

// EventRings hold the recent events of objects, one ring per object.
var EventRings = &Kind[*Events]{
	Name:    "Event",
	Plural:  "events",
	Aliases: []string{"event", "ev"},
	Scope:   Namespaced,
	Derived: true,
	Doc:     "Recent events of one object, newest last. Events of a namespace are in itself, and those of other cluster-scoped objects in the namespace default.",
	Columns: []Column[*Events]{
		{Name: "SUBJECT", Of: func(e *Events) string { return e.Spec.Subject.String() }},
		{Name: "LAST", Of: func(e *Events) string { return Age(e.Spec.last().Last) }},
		{Name: "REASON", Of: func(e *Events) string { return string(e.Spec.last().Reason) }},
		{Name: "MESSAGE", Of: func(e *Events) string { return e.Spec.last().Message }},
	},
}

// Events is the event ring of one object, named <kind>-<name>.
type Events Derived[EventsSpec, EventsStatus]

// EventsOf returns the reference of an object's event ring. The ring of a namespace is in itself, where its
// team can read it. Those of other cluster-scoped objects are in the default namespace.
func EventsOf(subject Ref) Ref {
	if subject.Kind == Namespaces.Name {
		subject.Namespace = subject.Name
	}

	return EventRings.Ref(cmp.Or(subject.Namespace, DefaultNamespace), strings.ToLower(subject.Kind)+"-"+subject.Name)
}

// MaxEvents is the maximum number of events in a ring.
const MaxEvents = 20

// EventsSpec is written by the API server from reported events.
type EventsSpec struct {
	Subject Ref     `json:"subject" doc:"Object of the events."`
	Entries []Event `json:"entries,omitempty"`
}

// Event is something that happened to an object. Repetitions increase its count.
type Event struct {
	Warning bool      `json:"warning,omitempty" doc:"The event needs attention."`
	Reason  Reason    `json:"reason" doc:"Type of the event, such as created, bound, killed, crash_loop or rolled_back."`
	Message string    `json:"message" doc:"Description for people."`
	By      string    `json:"by,omitempty" doc:"Component that reported the event."`
	Count   int       `json:"count,omitempty" doc:"How often the event happened."`
	First   time.Time `json:"first,omitzero" doc:"When it happened first."`
	Last    time.Time `json:"last,omitzero" doc:"When it happened last."`
}

// NewEvent returns an event that the component by reports.
func NewEvent(by string, reason Reason, format string, args ...any) Event {
	return Event{Reason: reason, Message: fmt.Sprintf(format, args...), By: by}
}

// NewWarning returns an event that needs attention.
func NewWarning(by string, reason Reason, format string, args ...any) Event {
	return Event{Warning: true, Reason: reason, Message: fmt.Sprintf(format, args...), By: by}
}

// EventReport is the body of POST /v1/events.
type EventReport struct {
	Subject Ref   `json:"subject"`
	Event   Event `json:"event"`
}

// Validate returns all violations.
func (s EventsSpec) Validate() error {
	var errs Errors
	if len(s.Entries) > MaxEvents {
		errs.Addf("entries", "must have at most %d events, got %d", MaxEvents, len(s.Entries))
	}

	return errs.Err()
}

// WithDefaults returns s, which has no defaults.
func (s EventsSpec) WithDefaults() EventsSpec { return s }

func (s EventsSpec) last() Event {
	if len(s.Entries) == 0 {
		return Event{}
	}

	return s.Entries[len(s.Entries)-1]
}

// EventsStatus is empty: events have only a spec.
type EventsStatus struct{}
