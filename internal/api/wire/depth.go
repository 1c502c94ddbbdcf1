package wire

import (
	"encoding/base64"
	"iter"
	"strings"
)

// MaxDepth is how many lists and objects hostile JSON may nest. Decoders recurse, so 6 kB of brackets take megabytes
// of stack.
const MaxDepth = 32

// IsTooDeep reports whether raw nests more than MaxDepth lists and objects. It does not check the syntax. The count may
// be wrong after a syntax error, which is harmless because decoders stop there.
func IsTooDeep(raw []byte) bool {
	depth := 0

	for c := range skipStrings(raw) {
		switch c {
		case '[', '{':
			depth++
		case ']', '}':
			depth--
		}

		if depth > MaxDepth {
			return true
		}
	}

	return false
}

// CountValues returns about how many values a JSON text has, without decoding it.
func CountValues(raw []byte) (count int) {
	for c := range skipStrings(raw) {
		if c == ',' {
			count++
		}
	}

	return count
}

// skipStrings yields the bytes of a JSON text that are outside its strings.
func skipStrings(raw []byte) iter.Seq[byte] {
	return func(yield func(byte) bool) {
		isInString := false

		for i := 0; i < len(raw); i++ {
			switch c := raw[i]; {
			case c == '\\':
				i++
			case c == '"':
				isInString = !isInString
			case !isInString && !yield(c):
				return
			}
		}
	}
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
