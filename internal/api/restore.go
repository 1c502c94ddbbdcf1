package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
)

// keptFields are the fields of apps and jobs that protect something. They keep their last written values.
var keptFields = []string{"access", "deletion_protection"}

// RestoreSpec returns the declared spec with which an app or job goes back from its current spec to an earlier one.
//
// Going back restores code, and never reopens what a later change has closed (decision 6). So the result is the earlier
// spec, with its configs, but with today's keptFields, and with the last written version of each secret. The name and
// the key of a secret go back, because the earlier program may need others.
//
// The last written version is the one that the current spec names. If that names none for a key, findVersion returns
// it. Where findVersion is nil or returns "", the reference loses its version, and so follows the secret.
//
// The specs are JSON, because a spec is stored as the user wrote it (decision 1).
func RestoreSpec(earlier, current json.RawMessage, findVersion func(ContentUse) string) (json.RawMessage, error) {
	var template PodTemplate
	if err := json.Unmarshal(current, &template); err != nil {
		return nil, fmt.Errorf("read the current spec: %w", err)
	}

	written, err := decodeFields(current)
	if err != nil {
		return nil, fmt.Errorf("read the current spec: %w", err)
	}

	restored, err := decodeFields(earlier)
	if err != nil {
		return nil, fmt.Errorf("read the earlier spec: %w", err)
	}

	copyFields(restored, written, keptFields...)

	named := map[[2]string]string{} // versions by secret and key

	for _, use := range template.ContentUses() {
		if use.Version != "" {
			named[[2]string{use.Of, use.Key}] = use.Version
		}
	}

	replaceRefs(restored, "secret", func(ref string) string {
		name, key, version := ContentKey(ref)
		if version == "" {
			return ref // it follows the secret anyway
		}

		use := ContentUse{Of: secretPrefix + name, Key: key, Version: version}

		version = named[[2]string{use.Of, key}]
		if version == "" && findVersion != nil {
			version = findVersion(use)
		}

		ref, _, _ = strings.Cut(ref, "@")

		return strings.TrimSuffix(ref+"@"+version, "@")
	})

	return encodeFields(restored, earlier)
}

// KeepScale returns an earlier spec with the current number of pods, autoscaling and suspend, which follow the load and
// not the code. It returns the spec unchanged if either spec has per_node, because the nodes then decide the number.
func KeepScale(earlier, current json.RawMessage) json.RawMessage {
	restored, earlierErr := decodeFields(earlier)
	written, currentErr := decodeFields(current)

	if earlierErr != nil || currentErr != nil || restored["per_node"] == true || written["per_node"] == true {
		return earlier
	}

	copyFields(restored, written, "replicas", "scale", "suspend")

	spec, _ := encodeFields(restored, earlier) // they were decoded from JSON

	return spec
}

// copyFields gives the named fields the values that they have in from, or removes those that it lacks.
func copyFields(to, from map[string]any, names ...string) {
	for _, name := range names {
		delete(to, name)

		if value := from[name]; value != nil {
			to[name] = value
		}
	}
}

// PinConfigs returns a declared spec whose references to configs name versions, as refs do. versions has them by
// config/NAME. References that name a version already, and those to other configs, stay as they are.
func PinConfigs(spec json.RawMessage, versions map[string]string) (json.RawMessage, error) {
	fields, err := decodeFields(spec)
	if err != nil {
		return nil, fmt.Errorf("read the spec: %w", err)
	}

	replaceRefs(fields, "config", func(ref string) string {
		if name, _, named := ContentKey(ref); named == "" && versions[configPrefix+name] != "" {
			return ref + "@" + versions[configPrefix+name]
		}

		return ref
	})

	return encodeFields(fields, spec)
}

// encodeFields returns the JSON object with the fields. If they are those of original, it keeps their order.
func encodeFields(fields map[string]any, original json.RawMessage) (json.RawMessage, error) {
	if unchanged, _ := decodeFields(original); reflect.DeepEqual(unchanged, fields) {
		return original, nil
	}

	return json.Marshal(fields)
}

// decodeFields returns the fields of a JSON object. Numbers keep their text.
func decodeFields(object json.RawMessage) (map[string]any, error) {
	decoder := json.NewDecoder(bytes.NewReader(object))
	decoder.UseNumber()

	fields := map[string]any{}
	if err := decoder.Decode(&fields); err != nil {
		return nil, err
	}

	if fields == nil { // null
		return map[string]any{}, nil
	}

	return fields, nil
}

// replaceRefs replaces the references of a kind, "secret" or "config", in the JSON of a pod template or container. It
// must visit the same fields as ContentUses, except pull_secret, which has no version.
func replaceRefs(container map[string]any, kind string, replace func(ref string) string) {
	asObject := func(v any) map[string]any {
		object, _ := v.(map[string]any)
		return object
	}

	replaceField := func(object map[string]any, field string) {
		if ref, isSet := object[field].(string); isSet {
			object[field] = replace(ref)
		}
	}

	variables := asObject(container[kind+"s"])
	for name := range variables {
		replaceField(variables, name)
	}

	for _, field := range []string{"files", "mounts"} {
		for _, entry := range asObject(container[field]) {
			replaceField(asObject(entry), kind)
		}
	}

	for _, sidecar := range asObject(container["sidecars"]) {
		replaceRefs(asObject(sidecar), kind, replace)
	}

	inits, _ := container["init"].([]any)
	for _, c := range inits {
		replaceRefs(asObject(c), kind, replace)
	}
}

// FindCurrentVersion returns the version that a reference must name to get the current value of its secret. That is
// the one that it names if the value is unchanged, so that no pod restarts, or if the secret or key no longer exists.
func (s ContentSource) FindCurrentVersion(use ContentUse) string {
	secret, exists := s.Find(ContentRef(s.Namespace, use.Of)).(*Secret)
	if !exists {
		return use.Version
	}

	current := s.ReadVersion(use.Of, secret.Spec.Hash)

	use.IsFile = true // binary data is a value, too
	if current.HasVersions(use) || !current.Satisfies(use) {
		return use.Version
	}

	return current.VersionOfKey(use.Key)
}
