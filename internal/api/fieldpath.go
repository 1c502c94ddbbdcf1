package api

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
)

// FieldPath returns the path of a field or map key below path.
func FieldPath(path, key string) string { return join(path, keyPath(key)) }

// isPlainKey reports whether a key needs no quotes in a field path. A regular expression would take most of the time
// that a large spec costs.
func isPlainKey(key string) bool {
	for i, c := range []byte(key) {
		canStart := c == '_' || 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z'
		canFollow := i > 0 && (c == '-' || '0' <= c && c <= '9')

		if !canStart && !canFollow {
			return false
		}
	}

	return key != ""
}

// maxKeyInPath limits the bytes of a key in a field path. The paths of all fields below the key repeat it.
const maxKeyInPath = 512

// keyPath returns a map key as an element of a field path, such as web or ["a b"].
func keyPath(key string) string {
	if len(key) > maxKeyInPath {
		key = key[:maxKeyInPath] + "..."
	}

	if isPlainKey(key) {
		return key
	}

	return "[" + strconv.Quote(key) + "]"
}

// join appends a relative field path to its parent. Either may be empty.
func join(parent, child string) string {
	switch {
	case parent == "" || child == "":
		return cmp.Or(parent, child)
	case strings.HasPrefix(child, "["):
		return parent + child
	}

	return parent + "." + child
}

// index returns the path of a list element.
func index(field string, i int) string { return fmt.Sprintf("%s[%d]", field, i) }
