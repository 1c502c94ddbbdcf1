package apiserver

import (
	"errors"
	"net/http"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Auditor writes the audit log. Record must not block.
type Auditor interface{ Record(AuditEntry) }

// AuditEntry is an entry of the audit log: an action that was done, denied or failed. It names
// objects, but never has their contents, or the commands that ran in containers.
type AuditEntry struct {
	At        time.Time `json:"at"`
	Who       string    `json:"who,omitempty"`  // identity, such as user:ci; empty without authentication
	With      string    `json:"with,omitempty"` // credential, if authentication failed or a machine joins
	From      string    `json:"from,omitempty"` // address of the client
	Program   string    `json:"program,omitempty"`
	Verb      api.Verb  `json:"verb"`
	Kind      string    `json:"kind,omitempty"`
	Namespace string    `json:"namespace,omitempty"`
	Name      string    `json:"name,omitempty"`
	Outcome   Outcome   `json:"outcome"`
	Code      int       `json:"code,omitempty"`   // HTTP status, if the action failed
	Reason    string    `json:"reason,omitempty"` // error message, if the action was denied
	RequestID string    `json:"request_id,omitempty"`
}

// Outcome is the result of an audited action.
type Outcome string

// The outcomes of an AuditEntry.
const (
	OutcomeDone   Outcome = "done"   // for a stream: it was opened
	OutcomeDenied Outcome = "denied" // the caller is not authenticated, or lacks a permission
	OutcomeFailed Outcome = "failed" // for any other reason
)

// audit records the actions of a request. Reads, dry runs and routine reports of nodes are only
// recorded if they were denied.
func (s *Server) audit(r *request, code api.Code, err error) {
	if s.cfg.Audit == nil || r.Audited {
		return
	}

	denied := code == api.Denied || code == api.Unauthenticated
	if !denied && !isAudited(r) {
		return
	}

	entry := AuditEntry{
		At:        api.Now(),
		Who:       r.By.Identity.String(),
		With:      clip(r.Credential),
		From:      r.RemoteAddr,
		Program:   clip(r.UserAgent()),
		Outcome:   OutcomeDone,
		RequestID: clip(r.Header.Get(api.HeaderRequestID)),
	}
	if err != nil {
		entry.Outcome = OutcomeFailed
		entry.Code = int(code)
	}

	if apiErr, ok := errors.AsType[*api.Error](err); denied && ok {
		entry.Outcome = OutcomeDenied
		entry.Reason = apiErr.Message
	}

	if r.AuditedActions == nil {
		ref := api.Ref{Namespace: r.PathValue("namespace"), Name: r.PathValue("name")}
		if r.Kind != nil {
			ref.Kind = r.Kind.Info.Name
		}

		r.AddAuditedAction(r.Permission, ref)
	}

	for _, action := range r.AuditedActions {
		entry.Verb = action.Verb
		entry.Kind = clip(action.Ref.Kind)
		entry.Namespace = clip(action.Ref.Namespace)
		entry.Name = clip(action.Ref.Name)
		s.cfg.Audit.Record(entry)
	}
}

// isAudited reports whether r is recorded if it is allowed.
func isAudited(r *request) bool {
	switch {
	case r.Method == http.MethodGet, r.Permission == api.VerbPlan, r.CanDryRun && r.Flag("dry_run"):
		return false
	case r.By.Role == state.RoleSystem: // controllers only carry out what users have written
		return false
	case r.By.Role == state.RoleNode:
		return !r.Routine
	}

	return true
}

// clip limits the length of values that the client controls.
func clip(s string) string { return s[:min(len(s), 256)] }

// auditStream records a stream when it starts, since it may last for days.
func (s *Server) auditStream(r *request) {
	s.audit(r, 0, nil)
	r.Audited = true
}
