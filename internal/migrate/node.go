package migrate

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"reflect"
)

// UpgradeJournal is Upgrade for a line of a node's journal, which is a map of type t. It returns an invalid line as it
// is.
//
// Before there were journals, such a file had a list of objects, or one of services and one of endpoints. Their entries
// get numbers as keys, which is enough because a node uses only the values, and replaces the file at its first write.
func UpgradeJournal(t reflect.Type, line []byte) []byte {
	entries := map[string]any{}
	add := func(entry any) { entries[fmt.Sprint(len(entries))] = entry }

	switch {
	case !json.Valid(line):
		return line
	case bytes.HasPrefix(line, []byte("[")):
		for _, o := range decode[[]json.RawMessage](line) {
			add(o)
		}

	case bytes.HasPrefix(line, []byte(`{"services":`)): // the keys of a journal of services have a slash
		lists := decode[map[string][]json.RawMessage](line)
		if lists == nil {
			return walkerOf(t).upgrade(line) // a node named services
		}

		for _, service := range lists["services"] {
			add(object{"service": service})
		}

		for _, endpoints := range lists["endpoints"] {
			add(object{"endpoints": endpoints})
		}
	default:
		return walkerOf(t).upgrade(line)
	}

	return walkerOf(t).upgrade(encode(entries))
}

// markValues converts the values of a config or secret that a node has saved. They were objects with a text or binary
// data. Now each is t for a text or b for binary data, followed by base64.
func markValues(values object) {
	for key, value := range values {
		fields := decode[object](value)

		if binary, isBinary := fields.readText("binary"); isBinary { // it is base64 already
			values[key] = encode("b" + binary)
		} else if fields != nil {
			values[key] = encode("t" + base64.StdEncoding.EncodeToString([]byte(decode[string](fields["text"]))))
		}
	}
}
