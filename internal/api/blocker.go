package api

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
)

// Blocker is what must change before the cluster accepts a rejected request. The request itself may
// be right: the same Terraform apply may change the other object first. A rejection without a
// Blocker needs a change of the request.
type Blocker struct {
	Reason BlockerReason `json:"reason" doc:"Type of the change, for programs." enum:"missing,deleting,not_allowed,quota,network,taken,exhausted,in_use,exists,not_empty,template,writers,too_large,setting"`
	Object Ref           `json:"object,omitzero" doc:"Object that must change. Empty if there is no single one, or the caller may not read it."`
}

// BlockerReason is the type of a Blocker.
type BlockerReason string

// Types of blockers.
const (
	BlockedMissing    BlockerReason = "missing"     // the object does not exist
	BlockedDeleting   BlockerReason = "deleting"    // the object is being deleted
	BlockedNotAllowed BlockerReason = "not_allowed" // the namespace does not allow it
	BlockedQuota      BlockerReason = "quota"       // the namespace has too little quota left
	BlockedNetwork    BlockerReason = "network"     // the settings of the network do not allow it
	BlockedTaken      BlockerReason = "taken"       // the object has the requested host, port or address
	BlockedExhausted  BlockerReason = "exhausted"   // a range has no free address
	BlockedInUse      BlockerReason = "in_use"      // the object uses what the request removes
	BlockedExists     BlockerReason = "exists"      // the object has the name of the one to be created
	BlockedNotEmpty   BlockerReason = "not_empty"   // the namespace to be deleted has objects
	BlockedWriters    BlockerReason = "writers"     // the volume allows too few writers
	BlockedTooLarge   BlockerReason = "too_large"   // the config or secret does not fit the budget of a pod
	BlockedSetting    BlockerReason = "setting"     // the object needs the setting that the message names
	BlockedTemplate   BlockerReason = "template"    // the template of a preview does not allow it
)

// String returns the change as a clause, such as "namespace shop is created".
func (b Blocker) String() string {
	object := "another object"
	if b.Object.Name != "" {
		object = strings.Replace(b.Object.String(), "/", " ", 1)
	}

	switch b.Reason {
	case BlockedMissing:
		return object + " is created"
	case BlockedDeleting:
		return "the deletion of " + object + " ends"
	case BlockedNotAllowed:
		return object + " allows it"
	case BlockedQuota:
		return "quota of " + object + " is raised or freed"
	case BlockedNetwork:
		return "the network changes"
	case BlockedTaken:
		return object + " releases it"
	case BlockedExhausted:
		return "an address becomes free"
	case BlockedInUse:
		return object + " stops using it"
	case BlockedWriters:
		return object + " allows more writers"
	case BlockedTooLarge:
		return object + " shrinks"
	case BlockedTemplate:
		return object + " or its previews change"
	case BlockedExists:
		return object + " is deleted"
	case BlockedNotEmpty:
		return "the objects in " + object + " are deleted"
	}

	return object + " changes"
}

// summarize returns what is wrong as a heading, such as `Namespace "shop" does not exist`.
// privilege is that of the rejected field, or "".
func (b Blocker) summarize(privilege string) string {
	object := "Another object"
	if b.Object.Name != "" {
		object = fmt.Sprintf("%s %q", b.Object.Kind, strings.TrimPrefix(b.Object.Namespace+"/"+b.Object.Name, "/"))
	}

	switch b.Reason {
	case BlockedMissing:
		return object + " does not exist"
	case BlockedDeleting:
		return object + " is being deleted"
	case BlockedNotAllowed:
		return object + " does not allow " + cmp.Or(privilege, "this")
	case BlockedQuota:
		return object + " has too little quota"
	case BlockedNetwork:
		return "The network settings do not allow this"
	case BlockedTaken:
		return object + " already has this host, port or address"
	case BlockedExhausted:
		return "No address is free"
	case BlockedInUse:
		return object + " still uses this"
	case BlockedWriters:
		return object + " allows too few writers"
	case BlockedTooLarge:
		return object + " is too large for these pods"
	case BlockedTemplate:
		return object + " does not allow this preview"
	case BlockedExists:
		return object + " already exists"
	case BlockedNotEmpty:
		return object + " is not empty"
	}

	return object + " prevents this"
}

// BlockedBy records that a change of another object resolves the rejection, and returns e.
func (e *Error) BlockedBy(reason BlockerReason, object Ref) *Error {
	e.Blocker = &Blocker{Reason: reason, Object: object}
	return e
}

// BlockerOf returns what blocks a rejected request. It returns nil for all other errors.
func BlockerOf(err error) *Blocker {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Blocker
	}

	return nil
}

// Warnings returns a rejection that may not last as warnings of a plan, one for each field.
func (e *Error) Warnings() (warnings []PlanWarning) {
	w := PlanWarning{Reason: WarnRefusedNow, Summary: "The cluster would reject this now", Blocker: e.Blocker}
	if e.Blocker != nil {
		w.Summary = e.Blocker.summarize("")
		w.Missing = e.Blocker.Reason == BlockedMissing
	}

	if len(e.Fields) == 0 {
		w.Message = e.Error()
		return []PlanWarning{w}
	}

	for _, f := range e.Fields {
		if e.Blocker != nil {
			w.Summary = e.Blocker.summarize(f.Privilege)
		}

		w.Path = f.Path
		w.Message = e.At(f)
		if e.Code == Invalid { // its message only counts the fields
			w.Message = f.Message
		}

		warnings = append(warnings, w)
	}

	return warnings
}
