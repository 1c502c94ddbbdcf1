package wire

import (
	"encoding/base64"
	"strings"
	"testing"
)

func TestDeepJSONIsRefusedBeforeItIsDecoded(t *testing.T) {
	deep := strings.Repeat("[", MaxDepth)

	for raw, want := range map[string]bool{
		deep:                                false,
		deep + "{":                          true,
		"[" + strings.Repeat("{},", 100):    false,
		`["` + deep + `"]`:                  false,
		`["\"` + deep + `"]`:                false,
		`["\\",` + deep:                     true,
		strings.Repeat(`["]",`, MaxDepth+1): true,
	} {
		if got := IsTooDeep([]byte(raw)); got != want {
			t.Errorf("%s: got %t, want %t", raw, got, want)
		}

		part := base64.RawURLEncoding.EncodeToString([]byte(raw))
		for _, token := range []string{part + ".e30.x", "e30." + part + ".x"} {
			if got := IsPlausibleJWT(token); got == want {
				t.Errorf("token with %s: got %t, want %t", raw, got, !want)
			}
		}
	}
}
