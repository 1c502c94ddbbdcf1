package objects

import (
	"bytes"
	"encoding/json"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
)

// hideLogLines returns the object as the caller may see it. The causes of failures in a status quote the log of a
// container, and programs print secrets, so a user needs the right to read logs for them.
func hideLogLines(by state.Caller, o *state.Object) *state.Object {
	if by.Role != state.RoleUser || auth.CanReadLogs(by, o.Meta.Namespace) {
		return o
	}

	if !bytes.Contains(o.Status, []byte(`"log"`)) {
		return o
	}

	// Without Go types, this finds the causes of every kind, and keeps the fields that this version does not know.
	decoder := json.NewDecoder(bytes.NewReader(o.Status))
	decoder.UseNumber()

	var status any
	_ = decoder.Decode(&status) // a status that cannot be decoded is hidden as a whole

	deleteLogLines(status)

	hidden := o.Copy()
	hidden.Status = state.Marshal(status)
	hidden.Body = hidden.Encode()

	return hidden
}

// deleteLogLines removes the field log from every api.Cause in decoded JSON.
func deleteLogLines(value any) {
	switch value := value.(type) {
	case []any:
		for _, element := range value {
			deleteLogLines(element)
		}
	case map[string]any:
		// A variable or a container may have the name log, too, but is no list.
		if _, isList := value["log"].([]any); isList {
			delete(value, "log")
		}

		for _, field := range value {
			deleteLogLines(field)
		}
	}
}
