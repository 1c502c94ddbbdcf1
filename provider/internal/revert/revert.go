// Package revert finds the edits that a plan reverts. An edit is a change that a user made outside Terraform.
//
// A configuration that adopts such an edit causes no write, so the cluster never learns of it. That a user wrote a
// field last is therefore not enough. The plan must also restore a value that an edit has replaced, or overwrite one
// that its state has not seen.
package revert

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/diff"
)

// Versions has the fields of one object by path, as diff.Flatten returns them.
type Versions struct {
	Seen    map[string]json.RawMessage // in the state before the refresh
	Current map[string]json.RawMessage
	Planned map[string]json.RawMessage

	// IsUnknown reports whether the planned value of a field is known only after apply.
	IsUnknown func(path string) bool
}

// Edit is the reverted part of a change.
type Edit struct {
	By     string
	At     time.Time
	Fields []string
}

// trace is what Find has learned about one field so far, on its way from the newest change to the oldest.
type trace struct {
	author       *Edit // wrote the current value
	isRolledBack bool  // the cluster has undone writes, which therefore do not count
	isDecided    bool  // older changes do not matter
}

// Find returns the edits that a plan reverts, oldest first. history has the changes of the object, newest first.
func Find(history []api.RecordedChange, v Versions) []Edit {
	edits := make([]Edit, len(history))
	traces := map[string]trace{}

	for i, change := range history {
		if change.Verb == api.ChangeCreate { // older records belong to another object of this name
			break
		}

		edits[i] = Edit{By: change.By, At: change.At}

		for _, f := range change.Fields {
			t := traces[f.Path]
			if t.isDecided || bytes.Equal(v.Planned[f.Path], v.Current[f.Path]) {
				continue
			}

			isCurrent := diff.IsTextOf(f.New, v.Current[f.Path])

			switch {
			case change.Verb == api.ChangeRollback:
				t.isRolledBack = true
			case !change.IsEdit():
				// A write that is no edit, such as an apply, makes older edits irrelevant. The exception is one that a
				// rollback has undone: the current value may then come from an edit before it. That search is needless
				// if this write or a newer edit (t.author) has set the current value.
				t.isDecided = isCurrent || !t.isRolledBack || t.author != nil
			case t.author == nil && isCurrent:
				t.author = &edits[i]
			}

			// This edit may be older than t.author. A plan that restores the value from before a series of edits is
			// reported for the edit that wrote the current value.
			if t.author != nil && change.IsEdit() && v.isReverted(f) {
				t.author.Fields = append(t.author.Fields, f.Path)
				t.isDecided = true
			}

			traces[f.Path] = t
		}
	}

	slices.Reverse(edits)

	return slices.DeleteFunc(edits, func(e Edit) bool { return len(e.Fields) == 0 })
}

// isReverted reports whether the plan, which changes an edited field, does so without knowing of the edit.
func (v Versions) isReverted(f api.FieldChange) bool {
	// The Terraform state had not seen the edit before this refresh.
	if !bytes.Equal(v.Seen[f.Path], v.Current[f.Path]) {
		return true
	}

	// A value that is known only after apply looks like a missing one. It must not count as the removal of a field that
	// the edit has added.
	planned := diff.FormatValue(v.Planned[f.Path])
	if planned == "" && v.IsUnknown(f.Path) {
		return false
	}

	// A removed object is recorded as a whole, and the plan may restore it with other changes.
	restoresObject := f.New == "" && strings.HasPrefix(planned, "{")

	return diff.IsTextOf(f.Old, v.Planned[f.Path]) || restoresObject
}
