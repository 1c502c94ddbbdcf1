package admission

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Terraform can create a resource before it destroys the one that it replaces, and tells neither call about the other.
// So the plan leaves a note, which lets the create take the existing object over (decision 4).

// The notes of planned replacements have one key beside their object, so that a plan does not change the object's
// revision. The key is removed with the object, and when the object gets another claim. A claim identifies the
// Terraform resource that manages the object, and the fingerprint of a note identifies the planned resource.

const (
	// MaxReplacementSize limits the body of a request with a note, in bytes.
	MaxReplacementSize = 2 << 10
	// maxReplacements limits the notes of one object. The oldest are dropped.
	maxReplacements = 8
)

func replacementsKey(ref api.Ref) string {
	return state.Root + ".replacements/" + strings.ToLower(ref.Kind) + "/" + ref.Namespace + "/" + ref.Name
}

// ListReplacements returns the notes of an object that are valid at the time now. read returns the value of a key.
func ListReplacements(read func(key string) *state.Object, ref api.Ref, now time.Time) ([]api.Replacement, error) {
	notes := []api.Replacement{}

	if stored := read(replacementsKey(ref)); stored != nil {
		if err := json.Unmarshal(stored.Value, &notes); err != nil {
			return nil, fmt.Errorf("decode %s: %w", stored.Key, err)
		}
	}

	return slices.DeleteFunc(notes, func(n api.Replacement) bool { return now.Sub(n.At) > api.ReplacementTTL }), nil
}

// NoteReplacement adds a note to those of o, or renews the one with the same fingerprint.
func NoteReplacement(t *Txn, o *state.Object, note api.Replacement) error {
	if note.Claim != o.Meta.Claim {
		return state.Conflict(api.Precondition, o.Ref(), "is managed by another resource: %s", DescribeLastWrite(o))
	}

	if err := t.admission.Space.Check(o.Ref()); err != nil {
		return err
	}

	notes, err := ListReplacements(t.Read, o.Ref(), t.Now)
	if err != nil {
		return err
	}

	note.At = t.Now
	notes = slices.DeleteFunc(notes, func(n api.Replacement) bool { return n.Fingerprint == note.Fingerprint })
	notes = append(notes, note)

	t.Set(replacementsKey(o.Ref()), state.Marshal(notes[max(0, len(notes)-maxReplacements):]))

	return nil
}
