package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
)

// Versions are those of a program and of its server, for messages about version skew (decision 22).
type Versions struct {
	Program string `json:"program,omitempty" doc:"Name and version of the program, such as nodeagent/0.1.0."`
	Server  string `json:"server,omitempty" doc:"Version of the server."`
}

// UnknownField is a field of an object that the program that has read it does not know.
type UnknownField struct {
	Path string `json:"path" doc:"Path of the field, such as spec.quota.devices."`
	Versions
}

// Error names the field, both versions, and what to upgrade.
func (u *UnknownField) Error() string {
	program, version, hasVersion := strings.Cut(u.Program, "/")
	if !hasVersion || u.Server == "" { // the object is from a file, or a proxy has removed the header
		return u.Path + " is a field of a later version: upgrade this program to the version of the servers"
	}

	return fmt.Sprintf("%s %s does not know %s, and the servers have %s: upgrade %[1]s",
		program, version, u.Path, u.Server)
}

// CheckSpecIsKnown returns an error if a write of the decoded spec would remove a field from the stored one.
func (m *Meta) CheckSpecIsKnown() error {
	// The server computes the effective spec again, so a field that is only there is not lost.
	if m.Unknown == nil || !strings.HasPrefix(m.Unknown.Path, "spec") {
		return nil
	}

	return &Error{Code: Invalid, Message: "a change would remove a setting: " + m.Unknown.Error()}
}

// KeepDefaults gives an effective spec the defaults that its object has got from an earlier version of clusterd.
// Otherwise the first write after an upgrade would change attributes that no plan shows, and could replace all pods.
//
// effective points to the result of declared. stored is the object's previous effective spec, and recomputed is what
// this version makes of the previous declared one. All have the same type.
func KeepDefaults(effective, declared, stored, recomputed any) {
	if reflect.DeepEqual(stored, recomputed) {
		return
	}

	merged := mergeDefaults(toJSONValue(effective), toJSONValue(declared), toJSONValue(stored), toJSONValue(recomputed))

	reflect.ValueOf(effective).Elem().SetZero()
	convertJSON(merged, effective)
}

// mergeDefaults is KeepDefaults for one decoded JSON value. nil is a missing one.
func mergeDefaults(effective, declared, stored, recomputed any) any {
	switch effective := effective.(type) {
	case map[string]any:
		// An object has no default as a whole, unless it was missing. It may also have values that admission has added.
		if stored == nil {
			break
		}

		at := func(object any, name string) any { members, _ := object.(map[string]any); return members[name] }
		for name, value := range effective {
			effective[name] = mergeDefaults(value, at(declared, name), at(stored, name), at(recomputed, name))
		}

		return effective
	case []any:
		if declared == nil {
			break
		}

		nameOf := func(element any) string {
			members, _ := element.(map[string]any)
			name, _ := members["name"].(string)

			return name
		}

		at := func(list any, i int) any {
			elements, _ := list.([]any)

			// An init container keeps its defaults, such as the mode of its secrets, when another one is added.
			for _, element := range elements {
				if name := nameOf(element); name != "" && name == nameOf(effective[i]) {
					return element
				}
			}

			if len(elements) == len(effective) {
				return elements[i]
			}

			return nil
		}
		for i, value := range effective {
			effective[i] = mergeDefaults(value, at(declared, i), at(stored, i), at(recomputed, i))
		}

		return effective
	}

	// A default that differs from the recomputed one follows from another attribute, which this write changes.
	if declared == nil && reflect.DeepEqual(effective, recomputed) {
		return stored
	}

	return effective
}

func toJSONValue(v any) (decoded any) {
	convertJSON(v, &decoded)
	return decoded
}

// convertJSON sets the value that to points to from the JSON of another.
func convertJSON(from, to any) {
	raw, err := json.Marshal(from)
	if err == nil {
		decoder := json.NewDecoder(bytes.NewReader(raw))
		decoder.UseNumber() // a float64 would round large numbers
		err = decoder.Decode(to)
	}

	if err != nil {
		panic(err) // all types of this package can be marshaled, and from has only values of the type of to
	}
}
