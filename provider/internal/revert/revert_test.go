package revert

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/diff"
)

// parseSpec returns the JSON of a spec such as "a=1 env.b=2".
func parseSpec(text string) json.RawMessage {
	spec := map[string]any{}
	env := map[string]string{}

	for field := range strings.FieldsSeq(text) {
		name, value, _ := strings.Cut(field, "=")
		if key, ok := strings.CutPrefix(name, "env."); ok {
			env[key] = value
			spec["env"] = env
		} else {
			spec[name] = value
		}
	}

	encoded, _ := json.Marshal(spec) // it has only strings

	return encoded
}

// record returns the history of writes such as "tf a=1; bob a=2", and the first and the last spec.
func record(writes string) (history []api.RecordedChange, first, last json.RawMessage) {
	for write := range strings.SplitSeq(writes, "; ") {
		by, text, _ := strings.Cut(write, " ")
		next := parseSpec(text)
		c := api.RecordedChange{Verb: api.ChangeUpdate, By: "user:" + by}

		switch by {
		case "new":
			c.Verb = api.ChangeCreate
			first = next
		case "tf":
			c.Program = api.ProviderProgram + "/1.0"
		case "rollback":
			c.Verb = api.ChangeRollback
			c.By = "system:app"
		}

		for _, d := range diff.Specs(last, next, "") {
			before, after := diff.FormatValues(d.From, d.To)
			f := api.FieldChange{Path: d.Path, Old: before, New: after}
			c.Fields = append(c.Fields, f)
		}

		history = slices.Insert(history, 0, c)
		last = next
	}

	return history, first, last
}

func TestFind(t *testing.T) {
	long := strings.Repeat("x", 300)

	// wantFirst is for a state from the creation, and wantRefreshed for one that has the current values.
	for name, test := range map[string]struct{ writes, plan, wantFirst, wantRefreshed string }{
		"hotfix":            {"new a=1; bob a=2", "a=1 b=1", "bob a", "bob a"},
		"adopted":           {"new a=1; bob a=2", "a=2 b=1", "", ""},
		"third value":       {"new a=1; bob a=2", "a=3", "bob a", ""},
		"two people":        {"new a=1; bob a=2; ann a=2 b=1", "a=1", "bob a, ann b", "bob a, ann b"},
		"one field twice":   {"new a=1; bob a=2; ann a=3", "a=1", "ann a", "ann a"},
		"first one adopted": {"new a=1; bob a=2; ann a=3", "a=2", "ann a", "ann a"},
		"no longer ignored": {"new a=1; bob a=2; tf a=2 b=1", "a=1 b=1", "bob a", "bob a"},
		"written since":     {"new a=1; bob a=2; tf a=1; tf a=2", "a=1", "", ""},
		"undo":              {"new a=1; tf a=2; bob a=1", "a=2", "bob a", "bob a"},
		"failed release":    {"new a=1; tf a=2; rollback a=1", "a=2", "", ""},
		"failed hotfix":     {"new a=1; bob a=2; rollback a=1", "a=3", "", ""},
		"failed second one": {"new a=1; bob a=2; ann a=3; rollback a=2", "a=1", "bob a", "bob a"},
		"failed revert":     {"new a=1; bob a=2; tf a=1; rollback a=2", "a=1", "bob a", "bob a"},
		"earlier object":    {"new a=1; bob a=2; new a=2", "a=1", "", ""},
		"added object":      {"new a=1; bob a=1 env.b=1", "a=1", "bob env.b", "bob env.b"},
		"removed object":    {"new env.a=1; bob", "env.a=1 env.b=1", "bob env", "bob env"},
		"other key":         {"new env.a=1; bob env.a=1 env.b=1", "env.a=2 env.b=1", "", ""},
		"end of a file":     {"new a=" + long + "; bob a=" + long + "2", "a=" + long, "bob a", "bob a"},
		"unknown value":     {"new; bob unknown=2", "", "bob unknown", ""},
	} {
		t.Run(name, func(t *testing.T) {
			history, first, last := record(test.writes)

			check := func(seen json.RawMessage, want string) {
				t.Helper()

				edits := Find(history, Versions{
					Seen:      diff.Flatten(seen, ""),
					Current:   diff.Flatten(last, ""),
					Planned:   diff.Flatten(parseSpec(test.plan), ""),
					IsUnknown: func(path string) bool { return path == "unknown" },
				})

				var got []string
				for _, e := range edits {
					got = append(got, strings.TrimPrefix(e.By, "user:")+" "+strings.Join(e.Fields, " "))
				}

				if strings.Join(got, ", ") != want {
					t.Errorf("with the state %s: got %q, want %q", seen, got, want)
				}
			}

			check(first, test.wantFirst)
			check(last, test.wantRefreshed)
		})
	}
}
