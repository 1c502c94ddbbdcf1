package wire

import (
	"encoding/base64"
	"strings"
)

// MaxDepth is how many lists and objects hostile JSON may nest. Decoders recurse, so 6 kB of brackets take megabytes
// of stack.
const MaxDepth = 32

// IsTooDeep reports whether raw nests more than MaxDepth lists and objects before its first syntax error, if any.
func IsTooDeep(raw []byte) bool {
	depth := 0
	isText := false

	for i := 0; i < len(raw) && depth <= MaxDepth; i++ {
		switch c := raw[i]; {
		case c == '\\':
			i++
		case c == '"':
			isText = !isText
		case isText:
		case c == '[', c == '{':
			depth++
		case c == ']', c == '}':
			depth--
		}
	}

	return depth > MaxDepth
}

// IsPlausibleJWT reports whether a token has three parts, of which the header and the claims are cheap to decode.
// Libraries do that before they check the signature.
func IsPlausibleJWT(token string) bool {
	parts := strings.SplitN(token, ".", 4)
	if len(parts) != 3 {
		return false
	}

	for _, part := range parts[:2] {
		if raw, err := base64.RawURLEncoding.DecodeString(part); err != nil || IsTooDeep(raw) {
			return false
		}
	}

	return true
}
