package admission

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Some kinds have status fields with their own writer and permission, such as the intent of an
// app. They are listed in api.Info.Parts. Each is written alone, and a write of the status
// keeps it.

// PutStatus replaces the status of an object without its parts. If part is not empty, it
// replaces only that part.
func PutStatus(t *Txn, key string, in *Write, part string) (*state.Object, error) {
	old := t.Read(key)
	if old == nil && t.By.Role == state.RoleNode {
		// Without the object, it is unknown whether it belonged to the node. NotFound tells the
		// node to clean up.
		return nil, t.Missing(in.Ref())
	}

	action := auth.Action{
		Verb:      VerbOfPart(part),
		Kind:      in.Kind,
		Namespace: in.Meta.Namespace,
		Name:      in.Meta.Name,
		Part:      part,
		Object:    old,
	}
	if err := auth.Authorize(t.By, action); err != nil {
		return nil, err
	}

	if old == nil {
		return nil, t.Missing(in.Ref())
	}

	if in.Meta.UID != "" && in.Meta.UID != old.Meta.UID {
		return nil, state.Conflict(api.Precondition, in.Ref(), "was deleted and created again since it was read")
	}

	if err := checkIntentSize(in, part); err != nil {
		return nil, err
	}

	admitted, err := admitReport(t, old, in.status, part)
	if err != nil {
		return nil, err
	}

	status, err := mergeStatus(old.Status, admitted, in.Kind.Info.Parts, part)
	if err != nil {
		return nil, fmt.Errorf("merge status of %s: %w", in.Ref(), err)
	}

	if state.SameJSON(old.Status, status) {
		return old, nil
	}

	o := old.Copy()
	o.Status = status

	if in.Kind == state.Pods {
		if err := checkPhaseChange(old, o); err != nil {
			return nil, err
		}
	}

	if in.Kind == state.Volumes && part == "" {
		if err := checkMoveStatus(t, old, o); err != nil {
			return nil, err
		}
	}

	t.Put(o)

	return o, nil
}

// maxIntentBytes limits the intent of an app, job or route. Teams write it, and no quota is checked for it.
const maxIntentBytes = 8 << 10

// checkIntentSize refuses an intent with which a team could fill the store.
func checkIntentSize(in *Write, part string) error {
	if part != "intent" {
		return nil
	}

	var fields map[string]json.RawMessage
	if err := json.Unmarshal(in.status, &fields); err != nil {
		return fmt.Errorf("decode status of %s: %w", in.Ref(), err)
	}

	if size := len(fields[part]); size > maxIntentBytes {
		return state.InvalidField(in.Ref(), "status.intent", "must have at most %d bytes, got %d", maxIntentBytes, size)
	}

	return nil
}

// checkPhaseChange refuses a phase that a pod cannot reach any more. For example, an agent was
// unreachable, and its pods were marked as lost meanwhile.
func checkPhaseChange(old, next *state.Object) error {
	from := state.PhaseOf(old)
	to := state.PhaseOf(next)

	if !from.MayBecome(to) {
		return state.Conflict(api.Conflict, next.Ref(), "phase cannot change from %q to %q", from, to)
	}

	return nil
}

// mergeStatus returns next with the parts of old. If part is not empty, it returns old with that
// part of next.
func mergeStatus(old, next json.RawMessage, parts []string, part string) (json.RawMessage, error) {
	if len(parts) == 0 {
		return next, nil
	}

	var oldFields, nextFields map[string]json.RawMessage
	if len(old) > 0 {
		if err := json.Unmarshal(old, &oldFields); err != nil {
			return nil, err
		}
	}

	if err := json.Unmarshal(next, &nextFields); err != nil {
		return nil, err
	}

	base := nextFields
	source := oldFields
	isFromSource := func(field string) bool {
		// Go's JSON decoder ignores case, so a field "Health" would replace the part "health".
		return slices.ContainsFunc(parts, func(p string) bool { return strings.EqualFold(p, field) })
	}
	if part != "" {
		base = oldFields
		source = nextFields
		isFromSource = func(field string) bool { return field == part }
	}

	merged := map[string]json.RawMessage{}
	for field, value := range base {
		if !isFromSource(field) {
			merged[field] = value
		}
	}

	for field, value := range source {
		if isFromSource(field) {
			merged[field] = value
		}
	}

	return state.Marshal(merged), nil
}

// VerbOfPart returns the permission that a write of a status part requires; part is empty for
// the rest of the status.
func VerbOfPart(part string) api.Verb {
	switch part {
	case "intent", "off", "consent": // users write these
		return api.VerbWrite
	case "move":
		return api.VerbMove
	}

	return api.VerbStatus
}
