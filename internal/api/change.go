package api

import (
	"strings"
	"time"
)

// ChangeRetention is how long changes are recorded.
const ChangeRetention = 30 * 24 * time.Hour

// ProviderProgram is the name of the Terraform provider in its User-Agent.
const ProviderProgram = "terraform-provider-clusterd"

// IsProvider reports whether a program with its version, such as clusterd/1.0, is the Terraform provider.
func IsProvider(program string) bool { return strings.HasPrefix(program, ProviderProgram+"/") }

// ChangeVerb is what a user did to an object.
type ChangeVerb string

// The verbs of changes.
const (
	ChangeCreate     ChangeVerb = "create"
	ChangeUpdate     ChangeVerb = "update"
	ChangeDelete     ChangeVerb = "delete"
	ChangeUndelete   ChangeVerb = "undelete"
	ChangeUnprotect  ChangeVerb = "unprotect"
	ChangeRollback   ChangeVerb = "rollback" // by the cluster, after a failed rollout
	ChangePromote    ChangeVerb = "promote"
	ChangeAbort      ChangeVerb = "abort"
	ChangeRestart    ChangeVerb = "restart"
	ChangeRun        ChangeVerb = "run"
	ChangeCancel     ChangeVerb = "cancel"
	ChangePause      ChangeVerb = "pause"
	ChangeResume     ChangeVerb = "resume"
	ChangeConfirmOff ChangeVerb = "confirm_off"
)

// The verbs of sessions.
const (
	ChangeExec     ChangeVerb = "exec"
	ChangeDebug    ChangeVerb = "debug"
	ChangeConnect  ChangeVerb = "connect"
	ChangeCopyFrom ChangeVerb = "copy_from"
	ChangeCopyTo   ChangeVerb = "copy_to"
)

// RecordedChange is a change of a declared object, or a session in one of its pods.
type RecordedChange struct {
	At       time.Time     `json:"at" doc:"When the change was made."`
	Revision int64         `json:"revision" doc:"Store revision of the change."`
	Verb     ChangeVerb    `json:"verb" doc:"What was done." enum:"create,update,delete,undelete,unprotect,rollback,promote,abort,restart,run,cancel,pause,resume,confirm_off,exec,debug,connect,copy_from,copy_to"`
	Object   Ref           `json:"object" doc:"The changed object, which may no longer exist."`
	By       string        `json:"by" doc:"Who made the change, such as user:alice."`
	Program  string        `json:"program,omitempty" doc:"Program and version that made the change."`
	Origin   *Origin       `json:"origin,omitempty" doc:"Run that made the change."`
	Fields   []FieldChange `json:"fields,omitempty" doc:"Changed fields of the spec, and labels. Only for updates and rollbacks, and for the roles of a token that is created or deleted."`
	More     int           `json:"more,omitempty" doc:"Number of changed fields that are missing in fields, because there are too many."`
	Session  *PodSession   `json:"session,omitempty" doc:"Only for the verbs exec, debug, connect, copy_from and copy_to: details. They are empty if the user has opened very many sessions."`
}

// IsEdit reports whether a user made the change outside Terraform.
func (c RecordedChange) IsEdit() bool {
	return strings.HasPrefix(c.By, "user:") && !IsProvider(c.Program)
}

// FieldChange is the change of one field.
type FieldChange struct {
	Path string `json:"path" doc:"Path of the field, such as image."`
	Old  string `json:"old,omitempty" doc:"Previous value as text, perhaps shortened. Missing if the field was added."`
	New  string `json:"new,omitempty" doc:"New value as text, perhaps shortened. Missing if the field was removed."`
}

// RecordedChanges is the response to GET /v1/changes.
type RecordedChanges struct {
	Items    []RecordedChange `json:"items" doc:"Changes, newest first."`
	Continue string           `json:"continue,omitempty" doc:"Value of the parameter continue for older changes. Empty if there are none."`
}
